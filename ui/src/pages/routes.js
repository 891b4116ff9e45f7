// The routes of an agent's front doors: where each comes from, and what is wrong with any tag.
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { Copy, Head, needs, nodeAnchor, note, refusal, state } from '../parts/basics.js';
import { Field, PAGE_ROWS, Table, howToAdd, offset, pager } from '../parts/table.js';
import { lacks, may } from '../permissions.js';
import { param, query, serviceLink, settings } from '../route.js';
import { t, user } from '../text.js';
import { balancerTabs } from './balancers.js';

const TEXT_MAX = 600;
const BLOCK_EXAMPLE = 'load_balancer { routes_from_tags = true listen = ":8080" }';
const TAG_EXAMPLE = 'tribune services register -name=web -port=8080 -tag=urlprefix-/web';

/** @param {string} name */
const serviceAnchor = (name) => html`
  <a href=${serviceLink(name)}>${user(name)}</a>
`;

/** @returns {Column<RouteRow>[]} */
const routeColumns = () => [
  {
    title: t('matches'),
    cell: (row) => [
      user(row.Condition, TEXT_MAX),
      note([row.Protocol, ...row.Listeners].join(', ')),
    ],
  },
  {
    title: t('action'),
    cell: (row) => [
      row.Closed && [state('critical', t('closed')), ': '],
      user(row.Action.replace(/^closed: /, ''), TEXT_MAX),
      note(row.Steps.join('; ')),
    ],
  },
  {
    title: t('origin'),
    cell: (row) => [row.Service ? serviceAnchor(row.Service) : t('settings'), note(row.Origin)],
  },
];

/** @returns {Column<RouteWarning>[]} */
const warningColumns = () => [
  { title: t('service'), cell: (row) => [serviceAnchor(row.Service), note(row.Subject)] },
  { title: t('warning'), cell: (row) => [user(row.Problem, TEXT_MAX), note(row.Instances)] },
  {
    title: t('route'),
    cell: ({ Effect }) =>
      Effect === 'served'
        ? state('warning', t('served'))
        : state('critical', Effect === 'closed' ? t('closed') : t('left out')),
  },
];

/** Two rows may have the same text. @template Row @param {Row[]} rows */
const byPosition = (rows) => (/** @type {Row} */ row) => String(rows.indexOf(row));

/** @param {FrontDoor} door */
function frontDoor({ Listeners, Problems, Routes, RouteCount, Warnings, WarningCount }) {
  const addresses = Listeners.map((it) => `${it.Name} ${it.Address}`).join(', ');
  const more = WarningCount - Warnings.length;
  return html`
    <section key=${addresses}>
      <h2>
        ${t('{n} routes', { n: RouteCount })}${' '}
        <span class="mono quiet">${user(addresses)}</span>
      </h2>
      ${Problems.map(
        (text) => html`
          <p class="notice critical">${user(text, TEXT_MAX)}</p>
        `,
      )}
      ${
        Warnings.length > 0 &&
        html`
          <${Table} rows=${Warnings} columns=${warningColumns()} id=${byPosition(Warnings)} />
          <p class="quiet">${more > 0 && t('and {n} more', { n: more })}</p>
        `
      }
      <${Table}
        rows=${Routes}
        columns=${routeColumns()}
        id=${byPosition(Routes)}
        empty=${howToAdd(t('No service has a routing tag yet. To add one:'), TAG_EXAMPLE)}
      />
    </section>
  `;
}

export function RoutesPage() {
  const page = query({ search: param('search'), offset: offset(), limit: PAGE_ROWS });
  /** @type {Loaded<FrontDoor[]>[]} */
  const [{ data, error }] = useLive([may('agent:read') && `agent/load-balancers/routes${page}`]);
  const most = (/** @type {(door: FrontDoor) => number} */ count) =>
    Math.max(0, ...(data?.map(count) ?? []));
  return html`
    <${Head} title=${t('Load balancers')} note=${nodeAnchor(settings.node)}>
      <${Field} name="search" label=${t('Search')} />
    <//>
    ${balancerTabs('routes')} ${lacks('agent:read') && needs('agent:read')} ${refusal({ error })}
    ${data?.map(frontDoor)}
    ${pager(
      most((it) => it.RouteCount),
      most((it) => it.Routes.length),
    )}
    ${
      data?.length === 0 &&
      html`
        <p>
          ${t('To route by the tags of services, add this to the configuration of a client agent:')}
        </p>
        <${Copy} text=${BLOCK_EXAMPLE} />
      `
    }
  `;
}
