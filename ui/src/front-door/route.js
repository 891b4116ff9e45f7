// One route on all front doors: its traffic, errors, instances and certificates.
import { html } from '../lib.js';
import { trafficColumns } from '../outcomes/traffic.js';
import { Head, facts, needs, nodeAnchor, note, state } from '../parts/basics.js';
import { Table } from '../parts/table.js';
import { lacks } from '../permissions.js';
import { link } from '../route.js';
import { clock, t, user } from '../text.js';
import { BalancedInstances } from './balanced.js';
import {
  ROUTES_PACE_MS,
  ROUTE_CHARS_MAX,
  closedNotices,
  doorAddresses,
  doorKey,
  doorNodes,
  groupAlike,
  missingDoors,
  problemNotices,
  routeState,
  servedRoutes,
  useFrontDoors,
  warningNotices,
} from './doors.js';
import { routeOrigin } from './routes.js';

/** @param {{origin: string}} props */
export function RoutePage({ origin }) {
  const loaded = useFrontDoors({ origin }, { isMain: true, paceMs: ROUTES_PACE_MS });
  const doors = loaded.data?.FrontDoors.filter((door) => door.Routes.length > 0) ?? [];
  const served = servedRoutes(doors);
  const routes = served.map(({ route }) => route);
  return html`
    <${Head} title=${routes[0]?.Name || origin} note=${routes.length > 0 && routeState(routes)}>
      <a href=${link('balancers/routes')}>${t('All routes')}</a>
    <//>
    ${lacks('agent:read') && needs('agent:read')} ${missingDoors(loaded)} ${closedNotices(served)}
    ${warningNotices(doors)} ${doors.map(problemNotices)}
    ${
      loaded.data &&
      routes.length === 0 &&
      html`
        <p class="notice warning">${t('No front door that has answered has this route.')}</p>
      `
    }
    ${routes.length > 0 && [definitions(served), traffic(served), instances(served, loaded.at ?? 0), certificates(doors)]}
  `;
}

/** Front doors with different settings may define a route differently. @param {ServedRoute[]} served */
function definitions(served) {
  const groups = groupAlike(served, ({ route }) => [route.Condition, route.Steps, route.Action]);
  return groups.map((group) => {
    const [{ route }] = group;
    return html`
      <div class="definition">
        ${facts([
          [t('On nodes'), groups.length > 1 && doorNodes(group)],
          [t('matches'), [user(route.Condition, ROUTE_CHARS_MAX), note(route.Protocol)]],
          [t('steps'), route.Steps.length > 0 && user(route.Steps.join('; '), ROUTE_CHARS_MAX)],
          [t('action'), !route.Closed && user(route.Action, ROUTE_CHARS_MAX)],
          [t('origin'), routeOrigin(route)],
        ])}
      </div>
    `;
  });
}

/** @param {ServedRoute[]} served */
function traffic(served) {
  const rows = served.map((row) => ({ ...row, reports: row.route.Traffic ?? [], ageMs: 0 }));
  /** @type {Column<typeof rows[0]>[]} */
  const columns = [
    {
      title: t('front door'),
      cell: ({ door }) => [nodeAnchor(door.Node), note(doorAddresses(door))],
    },
    { title: t('state'), cell: ({ route }) => routeState([route]) },
    ...trafficColumns(),
  ];
  return html`
    <h2>${t('Requests of the last minute')}</h2>
    <div class="cards">
      <${Table}
        rows=${rows}
        columns=${columns}
        id=${(/** @type {ServedRoute} */ row) => doorKey(row.door)}
      />
    </div>
  `;
}

/** Each front door decides by itself which instances get requests.
 * @param {ServedRoute[]} served @param {number} at When they answered. */
const instances = (served, at) =>
  served.flatMap(({ door, route }) =>
    (route.Instances ?? []).map(
      (balancer) => html`
        <${BalancedInstances}
          key=${doorKey(door) + balancer.Service + balancer.Filter}
          balancer=${balancer}
          place=${t('as seen from {name}', { name: door.Process || door.Node })}
          at=${at}
        />
      `,
    ),
  );

/** @param {RouteCertificate} certificate */
function certificateState({ Expires, Problem }) {
  if (!Expires) return state('critical', t('not available'));
  if (Date.parse(Expires) <= Date.now()) return state('critical', t('expired'));
  return Problem ? state('warning') : state('passing', t('valid'));
}

/** @param {FrontDoor[]} doors */
function certificates(doors) {
  const all = doors.flatMap((door) =>
    (door.Certificates ?? []).map((certificate) => ({ door, certificate })),
  );
  const rows = groupAlike(all, ({ certificate }) => certificate).map((group) => ({
    ...group[0].certificate,
    nodes: doorNodes(group),
  }));
  /** @type {Column<typeof rows[0]>[]} */
  const columns = [
    {
      title: t('name'),
      cell: (row) => [user(row.Names.join(', '), ROUTE_CHARS_MAX), note(row.File)],
    },
    { title: t('front door'), cell: (row) => row.nodes },
    { title: t('valid until'), cell: (row) => row.Expires && clock(row.Expires) },
    {
      title: t('state'),
      class: 'cause',
      cell: (row) => [certificateState(row), note(row.Problem)],
    },
  ];
  return html`
    <h2>${t('Certificates')}</h2>
    <div class="cards">
      <${Table}
        rows=${rows}
        columns=${columns}
        id=${(/** @type {typeof rows[0]} */ row) => String(rows.indexOf(row))}
        empty=${t('No front door has a certificate for this route.')}
      />
    </div>
  `;
}
