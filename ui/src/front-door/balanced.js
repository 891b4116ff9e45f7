// The instances of one service, as one load balancer sees them.
import { html } from '../lib.js';
import { nodeAnchor, note, state } from '../parts/basics.js';
import { Table } from '../parts/table.js';
import { serviceLink } from '../route.js';
import { number, seconds, t, user } from '../text.js';
import { whyOut } from './ejected.js';

export const INSTANCE_ROWS_MAX = 200;

/** @param {string} duration */
const milliseconds = (duration) =>
  seconds(duration) ? `${(seconds(duration) * 1000).toFixed(1)} ms` : '–';

/** @param {number} at @returns {Column<Balanced>[]} */
const columns = (at) => [
  { title: t('instance'), cell: (row) => user(row.ID) },
  { title: t('node'), class: 'wide', cell: (row) => nodeAnchor(row.Node) },
  { title: t('address'), class: 'mono wide', cell: (row) => user(row.Address) },
  {
    title: t('gets requests'),
    class: 'cause',
    cell: (row) =>
      row.Out ? [state('critical', t('no')), ': ', whyOut(row, at)] : state('passing', t('yes')),
  },
  { title: t('open'), class: 'number wide', cell: (row) => number(row.Open) },
  { title: t('requests'), class: 'number', cell: (row) => number(row.Requests) },
  { title: t('gateway errors'), class: 'number', cell: (row) => number(row.Errors) },
  { title: 'p50', class: 'number wide', cell: (row) => milliseconds(row.P50) },
  { title: 'p99', class: 'number wide', cell: (row) => milliseconds(row.P99) },
];

/** Those that get no requests come first. `from` is the pager's offset, if there is a pager.
 * @param {{balancer: Balancer, place: string, at: number, from?: number}} props */
export function BalancedInstances({ balancer: { Service, Filter, Instances }, place, at, from }) {
  const out = Instances.filter((instance) => instance.Out);
  const working = Instances.filter((instance) => !instance.Out);
  const rows = [...out, ...working].slice(from ?? 0).slice(0, INSTANCE_ROWS_MAX);
  const rest = from === undefined ? Instances.length - rows.length : 0;
  return html`
    <section class="dense">
      <h2>
        <a href=${serviceLink(Service)}>${user(Service)}</a>
        ${' '}
        <span class="mono quiet">${user(place)}${' '}${user(Filter)}</span>
        ${' '}${state(
          !working.length ? 'critical' : out.length ? 'warning' : 'passing',
          t('{n} of {total} get requests', { n: working.length, total: Instances.length }),
        )}
      </h2>
      <${Table}
        rows=${rows}
        columns=${columns(at)}
        id=${(/** @type {Balanced} */ row) => `${row.Node}/${row.ID}`}
        empty=${t('The load balancer knows no instance of this service.')}
      />
      ${note(rows.length > 0 && t('The counts begin when the balancer first saw the instance. A gateway error is a missing response, or the status 502, 503 or 504.'))}
      ${note(rest > 0 && t('and {n} more', { n: rest }))}
    </section>
  `;
}
