// The load balancers of one agent: which instance gets requests, and why another gets none.
import { get } from '../api.js';
import { html, useEffect, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Copy, Head, needs, nodeAnchor, refusal, state } from '../parts/basics.js';
import { Field, Table, offset, pager } from '../parts/table.js';
import { lacks, may } from '../permissions.js';
import { link, named, param, serviceLink, settings } from '../route.js';
import { clock, number, relative, seconds, t, user } from '../text.js';

const ROWS_MAX = 200;
/** A front door may have thousands. */
const SERVICES_MAX = 50;
/** The service of a balancer that serves whichever one the host of a request names. */
const BY_HOST = '*';
/** The filter of the balancer that agents run without being configured to. */
const BUILT_IN_FILTER = '"load-balanced" in Service.Meta';
const BLOCK_EXAMPLE = 'load_balancer { service = "web" listen = ":8080" }';

/** @param {Balanced} instance @param {number} at When the agent answered. */
export const whyOut = ({ Out, OutFor, RetryIn }, at) => [
  RetryIn ? [t('failed'), ': ', user(Out.replace(/^.*? s: /, ''))] : user(Out),
  OutFor && `, ${t('since {time}', { time: clock(at - seconds(OutFor) * 1000) })}`,
  RetryIn &&
    `, ${t('tried again {when}', { when: relative(seconds(RetryIn) - (Date.now() - at) / 1000) })}`,
];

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
  { title: t('errors'), class: 'number', cell: (row) => number(row.Errors) },
  { title: 'p50', class: 'number wide', cell: (row) => milliseconds(row.P50) },
  { title: 'p99', class: 'number wide', cell: (row) => milliseconds(row.P99) },
];

/** @param {Balancer} listener */
const isConfigured = (listener) => listener.Filter !== BUILT_IN_FILTER;

/** A balancer that chooses by host has a table for a service only after a request for it.
 * @param {Balancer} listener */
function hostListener(listener) {
  const address = listener.Listen.replace(/^(0\.0\.0\.0|\[::\])(?=:)/, location.hostname);
  return html`
    <section key=${listener.Listen}>
      <h2>
        ${isConfigured(listener) ? t('Load balancer for any service') : t('Built-in load balancer')}
        ${' '}
        <span class="mono quiet">${listener.Listen}</span>
      </h2>
      ${
        !isConfigured(listener) &&
        html`
          <p>
            ${t('It serves each service that has the key “load-balanced” in its metadata.')}${' '}
            <a href=${link('services', { filter: BUILT_IN_FILTER })}>${t('Show these services')}</a>
          </p>
          <${Copy} text="tribune services register -name=web -port=8080 -meta=load-balanced=yes" />
        `
      }
      <p>${t('The host of a request names the service, which then appears on this page:')}</p>
      <${Copy} text="curl -H 'Host: web' http://${address}/" />
    </section>
  `;
}

/** @param {boolean} hasBuiltIn */
const howToConfigure = (hasBuiltIn) => html`
  <h2>${t('Add a load balancer')}</h2>
  <p>
    ${
      hasBuiltIn
        ? t('To give a service a port of its own, add this to the agent’s configuration:')
        : t('This agent runs none. Add this to the configuration of a client agent:')
    }
  </p>
  <${Copy} text=${BLOCK_EXAMPLE} />
`;

/** @param {'' | 'routes'} current */
export const balancerTabs = (current) => html`
  <nav class="tabs" aria-label=${t('Load balancers')}>
    <a href=${link('balancers')} aria-current=${!current && 'true'}>${t('instances')}</a>
    <a href=${link('balancers/routes')} aria-current=${!!current && 'true'}>${t('routes')}</a>
  </nav>
`;

export function BalancersPage() {
  const node = param('node') === settings.node ? '' : param('node');
  const isOwn = !node && may('agent:read');
  /** @type {Loaded<Balancer[]>[]} */
  const [own, listeners] = useLive([
    isOwn && 'agent/load-balancers',
    isOwn && 'agent/load-balancers?listeners',
  ]);
  // To ask another agent costs an event to all agents, so that is not repeated by itself.
  const [remote, setRemote] = useState(/** @type {Loaded<Balancer[]>} */ ({}));
  const load = () =>
    get(named('node/load-balancers', node))
      .then(
        (data) => ({ data, at: Date.now() }),
        (error) => ({ error }),
      )
      .then((loaded) => param('node') === node && setRemote(loaded));
  useEffect(() => {
    setRemote({});
    if (node) load();
  }, [node]);
  const { data, error, at = 0 } = /** @type {typeof remote} */ (node ? remote : own);
  const found = data?.filter((it) => it.Service.includes(param('search'))) ?? [];
  const shown = found.slice(0, SERVICES_MAX);
  const longest = Math.max(0, ...shown.map((it) => it.Instances.length));
  return html`
    <${Head}
      title=${t('Load balancers')}
      note=${[nodeAnchor(node || settings.node), node && data && `, ${clock(at)}`]}
    >
      ${
        node &&
        html`
          <button onClick=${load}>${t('Refresh')}</button>
        `
      }
      ${
        (param('search') || found.length > SERVICES_MAX) &&
        html`
          <${Field} name="search" label=${t('Search')} />
        `
      }
      <${Field} name="node" label=${t('On another node')} onEnter />
    <//>
    ${!node && balancerTabs('')} ${!node && lacks('agent:read') && needs('agent:read')}
    ${refusal({ error })}
    ${
      data?.length === 0 &&
      node &&
      html`
        <p class="empty">${t('No load balancer of this node has had a request.')}</p>
      `
    }
    ${shown.map(({ Listen, Service, Filter, Instances }) => {
      const out = Instances.filter((it) => it.Out);
      const working = Instances.length - out.length;
      const rows = [...out, ...Instances.filter((it) => !it.Out)].slice(
        offset(),
        offset() + ROWS_MAX,
      );
      return html`
        <section class="dense" key=${Listen + Service + Filter}>
          <h2>
            <a href=${serviceLink(Service)}>${user(Service)}</a>
            ${' '}
            <span class="mono quiet">${Listen}${' '}${user(Filter)}</span>
            ${' '}${state(
              !working ? 'critical' : out.length ? 'warning' : 'passing',
              t('{n} of {total} get requests', { n: working, total: Instances.length }),
            )}
          </h2>
          <${Table}
            rows=${rows}
            columns=${columns(at)}
            id=${(/** @type {Balanced} */ row) => `${row.Node}/${row.ID}`}
            empty=${t('The load balancer knows no instance of this service.')}
          />
        </section>
      `;
    })}
    ${
      found.length > SERVICES_MAX &&
      html`
        <p class="quiet">${t('and {n} more', { n: found.length - SERVICES_MAX })}</p>
      `
    }
    ${pager(longest, Math.max(0, Math.min(ROWS_MAX, longest - offset())))}
    ${listeners.data?.filter((it) => it.Service === BY_HOST).map(hostListener)}
    ${listeners.data && !listeners.data.some(isConfigured) && howToConfigure(listeners.data.length > 0)}
  `;
}
