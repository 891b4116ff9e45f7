// The routes of all front doors: where each comes from, and what is wrong with any tag.
import { html } from '../lib.js';
import { totalOf } from '../outcomes/traffic.js';
import { Copy, Head, needs, nodeAnchor, note, state } from '../parts/basics.js';
import { Field, PAGE_ROWS, Table, howToAdd, offset, pager } from '../parts/table.js';
import { lacks, may } from '../permissions.js';
import { isAway, param, serviceLink } from '../route.js';
import { rich, t, user } from '../text.js';
import { balancerTabs } from './balancers.js';
import {
  ROUTES_PACE_MS,
  ROUTE_CHARS_MAX,
  closedReason,
  doorAddresses,
  doorKey,
  missingDoors,
  problemNotices,
  routeAnchor,
  routeState,
  useFrontDoors,
} from './doors.js';

const BLOCK_EXAMPLE = 'load_balancer { routes_from_tags = true listen = ":8080" }';
const TAG_EXAMPLE = 'tribune services register -name=web -port=8080 -tag=urlprefix-/web';

/** @param {string} name */
const serviceAnchor = (name) => html`
  <a href=${serviceLink(name)}>${user(name)}</a>
`;

/** @param {RouteRow} route */
export const routeOrigin = ({ Service, Origin }) => [
  Service ? serviceAnchor(Service) : t('settings'),
  note(Origin),
];

/** @param {RouteRow} route */
function trafficNote({ Traffic = [] }) {
  const { Attempts, Failures } = totalOf(Traffic);
  return note(Attempts > 0 && t('{n} of {total} failed', { n: Failures, total: Attempts }));
}

/** @returns {Column<RouteRow>[]} */
const routeColumns = () => [
  { title: t('route'), cell: routeAnchor },
  { title: t('last minute'), cell: (row) => [routeState([row]), trafficNote(row)] },
  {
    title: t('matches'),
    cell: (row) => [
      user(row.Condition, ROUTE_CHARS_MAX),
      note([row.Protocol, ...row.Listeners].join(', ')),
    ],
  },
  {
    title: t('action'),
    cell: (row) => [
      user(row.Closed ? closedReason(row) : row.Action, ROUTE_CHARS_MAX),
      note(row.Steps.join('; ')),
    ],
  },
  { title: t('origin'), cell: routeOrigin },
];

/** @returns {Column<RouteWarning>[]} */
const warningColumns = () => [
  { title: t('service'), cell: (row) => [serviceAnchor(row.Service), note(row.Subject)] },
  { title: t('warning'), cell: (row) => [user(row.Problem, ROUTE_CHARS_MAX), note(row.Instances)] },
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
function frontDoor(door) {
  const { Routes, RouteCount, Warnings, WarningCount } = door;
  const more = WarningCount - Warnings.length;
  return html`
    <section class="cards" key=${doorKey(door)}>
      <h2>
        ${rich('{n} route on {node}|{n} routes on {node}', { n: RouteCount, node: nodeAnchor(door.Node) })}${' '}
        <span class="mono quiet">${user(doorAddresses(door))}</span>
      </h2>
      ${problemNotices(door)}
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
  const page = { search: param('search'), offset: offset(), limit: PAGE_ROWS };
  const loaded = useFrontDoors(page, { isMain: true, paceMs: ROUTES_PACE_MS });
  const doors = loaded.data?.FrontDoors;
  const hasNone = doors?.length === 0 && loaded.data?.IsComplete && !loaded.data.Errors?.length;
  const most = (/** @type {(door: FrontDoor) => number} */ count) =>
    Math.max(0, ...(doors?.map(count) ?? []));
  return html`
    <${Head} title=${t('Load balancers')}>
      <${Field} name="search" label=${t('Search')} />
    <//>
    ${balancerTabs('routes')} ${lacks('agent:read') && needs('agent:read')} ${missingDoors(loaded)}
    ${note(!doors && !loaded.error && !isAway && may('agent:read') && t('Asking the front doors…'))}
    ${doors?.map(frontDoor)}
    ${pager(
      most((it) => it.RouteCount),
      most((it) => it.Routes.length),
    )}
    ${
      hasNone &&
      html`
        <p>
          ${t('To route by the tags of services, add this to the configuration of a client agent:')}
        </p>
        <${Copy} text=${BLOCK_EXAMPLE} />
      `
    }
  `;
}
