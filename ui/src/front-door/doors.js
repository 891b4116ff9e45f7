// The front doors of the whole datacenter, and what the pages that show their routes share.
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { trafficState } from '../outcomes/traffic.js';
import { needs, nodeAnchor, note, refusal, state } from '../parts/basics.js';
import { may } from '../permissions.js';
import { isAway, link, query } from '../route.js';
import { rich, t, user } from '../text.js';

export const ROUTE_CHARS_MAX = 600;
export const ROUTES_PACE_MS = 5000;

/** @param {Params} params @param {{isMain: boolean, paceMs: number}} options Each request asks
 * other agents, which costs an event to all of them, so it is repeated less often than others.
 * @returns {Loaded<FrontDoors>} */
export function useFrontDoors(params, { isMain, paceMs }) {
  const path = !isAway && may('agent:read') && `load-balancers/routes${query(params)}`;
  return useLive([path], isMain, { paceMs })[0];
}

/** @param {FrontDoor[]} doors @returns {ServedRoute[]} */
export const servedRoutes = (doors) =>
  doors.flatMap((door) => door.Routes.map((route) => ({ door, route })));

/** @param {FrontDoor} door */
export const doorKey = ({ Node, Process, Listeners }) =>
  JSON.stringify([Node, Process, Listeners[0]?.Address]);

/** @param {FrontDoor} door */
export const doorAddresses = ({ Process, Listeners }) =>
  [Process, ...Listeners.map(({ Name, Address }) => `${Name} ${Address}`)]
    .filter(Boolean)
    .join(', ');

/** @param {RouteRow} route */
export const routeLink = ({ Origin }) => link('balancers/routes', { origin: Origin });

/** @param {RouteRow} route */
export const routeAnchor = (route) => html`
  <a href=${routeLink(route)}>${user(route.Name || route.Origin)}</a>
`;

/** The worst state of a route on some front doors. @param {RouteRow[]} routes */
export const routeState = (routes) =>
  routes.some((route) => route.Closed)
    ? state('critical', t('closed'))
    : trafficState(routes.flatMap((route) => route.Traffic ?? []));

/** @param {RouteRow} route */
export const closedReason = ({ ClosedReason, Action }) => ClosedReason || Action;

/** Groups what several front doors say alike, in the order of its first occurrence.
 * @template Item @param {Item[]} items @param {(item: Item) => unknown} keyOf */
export function groupAlike(items, keyOf) {
  /** @type {Map<string, Item[]>} */
  const groups = new Map();
  for (const item of items) {
    const key = JSON.stringify(keyOf(item));
    groups.set(key, [...(groups.get(key) ?? []), item]);
  }
  return [...groups.values()];
}

/** @param {{door: FrontDoor}[]} items */
export const doorNodes = (items) =>
  [...new Set(items.map(({ door }) => door.Node))].map((node, at) => [
    at > 0 && ', ',
    nodeAnchor(node),
  ]);

/** What keeps a whole front door from working. @param {FrontDoor} door */
export const problemNotices = ({ Node, Problems }) =>
  Problems.map(
    (text) => html`
      <p class="notice critical">${nodeAnchor(Node)}${': '}${user(text, ROUTE_CHARS_MAX)}</p>
    `,
  );

/** @param {ServedRoute[]} served */
export const closedNotices = (served) =>
  groupAlike(
    served.filter(({ route }) => route.Closed),
    ({ route }) => [route.Origin, closedReason(route)],
  ).map((group) => {
    const [{ route }] = group;
    const values = { route: routeAnchor(route), nodes: doorNodes(group) };
    return html`
      <div class="notice critical">
        <p>
          ${rich('The route {route} is closed on {nodes}, so its requests are refused.', values)}
        </p>
        <p class="output">${user(closedReason(route), ROUTE_CHARS_MAX)}</p>
      </div>
    `;
  });

/** The warnings about tags, apart from those that a closed route shows already.
 * @param {FrontDoor[]} doors */
export function warningNotices(doors) {
  const shown = doors.flatMap((door) => {
    const hasClosedRoute = door.Routes.some((route) => route.Closed);
    const warnings = door.Warnings.filter(({ Effect }) => Effect !== 'closed' || !hasClosedRoute);
    return warnings.map((warning) => ({ door, warning }));
  });
  return groupAlike(shown, ({ warning }) => warning).map((group) => {
    const [{ warning }] = group;
    const values = { name: user(warning.Subject), nodes: doorNodes(group) };
    const isServed = warning.Effect === 'served';
    return html`
      <div class="notice ${isServed ? 'warning' : 'critical'}">
        <p>
          ${
            isServed
              ? rich('The front door on {nodes} serves {name}, but has a warning.', values)
              : rich('The front door on {nodes} does not serve {name}.', values)
          }
        </p>
        <p class="output">${user(warning.Problem, ROUTE_CHARS_MAX)}</p>
        ${note(warning.Instances)}
      </div>
    `;
  });
}

/** Why front doors are missing, or may be. @param {Loaded<FrontDoors>} loaded */
export function missingDoors({ data, error }) {
  const errors = data?.Errors ?? [];
  const isUnexplained = data?.IsComplete === false && errors.length === 0;
  return [
    refusal({ error }),
    errors.map(
      ({ Node, Error }) => html`
        <div class="notice warning">
          <p>
            ${rich('The front doors on {node} could not be asked.', { node: nodeAnchor(Node) })}
          </p>
          <p class="output">${user(Error, ROUTE_CHARS_MAX)}</p>
        </div>
      `,
    ),
    isUnexplained && note(t('Front doors on other nodes may be missing.')),
    isUnexplained && !may('operator:read') && needs('operator:read'),
  ];
}
