// What has recently happened to real requests for a service, and the routes that lead to it.
import {
  doorNodes,
  groupAlike,
  routeAnchor,
  routeState,
  servedRoutes,
} from '../front-door/doors.js';
import { html } from '../lib.js';
import { observedCause, partName } from '../outcomes/causes.js';
import { rawError, severityOf, trafficColumns, trafficState } from '../outcomes/traffic.js';
import { neutral, nodeAnchor, note, refusal } from '../parts/basics.js';
import { PAGE_ROWS, Table } from '../parts/table.js';
import { rich, t, user } from '../text.js';
import { sectionHead } from './section.js';

/** One activity of one agent or balancer.
 * @typedef {{key: string, node: string, reports: [ActivityReport], ageMs: number, isSilent: boolean}} RequestRow */

/** Those that fail come first. A service of that name in another datacenter is another service.
 * @param {ActivityList | undefined} list @returns {RequestRow[]} */
function rowsOf(list) {
  const rows = (list?.Reports ?? []).flatMap(({ Report, AgeMs, IsSilent }) =>
    (Report.Activities ?? [])
      .filter(({ Activity }) => !Activity.Datacenter)
      .map(
        /** @returns {RequestRow} */ (report) => ({
          key: JSON.stringify([Report.Reporter, report.Activity]),
          node: Report.Reporter.Node,
          reports: [report],
          ageMs: AgeMs,
          isSilent: IsSilent,
        }),
      ),
  );
  return rows.sort((one, other) => Number(isFailing(other)) - Number(isFailing(one)));
}

/** A reporter that has fallen silent says nothing about now. @param {RequestRow} row */
const isFailing = ({ reports: [report], isSilent }) => !!report.Failing && !isSilent;

/** The lookups of a tag, which have a name, say nothing about the existing instances.
 * @param {ActivityList | undefined} list */
export const hasFailingLookups = (list) =>
  rowsOf(list)
    .filter(isFailing)
    .some(({ reports: [{ Activity }] }) => Activity.Part === 'dns' && !Activity.Name);

/** One notice for each part that fails, so that healthy instances do not look like all is well. The
 * section on calls has its own, and empty API lookups are normal during a deployment.
 * @param {ActivityList | undefined} list */
export function failingRequests(list) {
  const rows = rowsOf(list).filter(isFailing);
  const partOf = (/** @type {RequestRow} */ row) => row.reports[0].Activity.Part;
  const others = rows.filter((row) => !['mesh-calls', 'api-lookups'].includes(partOf(row)));
  return groupAlike(others, partOf).map((group) => {
    const [first] = group;
    const failure = first.reports[0].LastFailure?.Failure;
    const values = { part: partName(partOf(first)), node: nodeAnchor(first.node) };
    return html`
      <div class="notice ${severityOf(group.flatMap((row) => row.reports))}">
        <p>
          ${rich('Failing on {node}: {part}.', values)}${' '}${failure && observedCause(failure.Cause)}${' '}
          <a href="#requests">${t('Show the requests')}</a>
        </p>
        ${rawError(failure?.Error)}
      </div>
    `;
  });
}

/** @param {Loaded<ActivityList>} loaded */
export function recentRequests(loaded) {
  const rows = rowsOf(loaded.data);
  /** @type {Column<RequestRow>[]} */
  const columns = [
    {
      title: t('what'),
      cell: ({ reports: [{ Activity }] }) => [
        partName(Activity.Part),
        note(Activity.Name),
        note(Activity.IsInbound && t('counted where they arrive')),
      ],
    },
    { title: t('node'), cell: (row) => nodeAnchor(row.node) },
    {
      title: t('state'),
      cell: (row) => (row.isSilent ? neutral(t('no longer reports')) : trafficState(row.reports)),
    },
    ...trafficColumns(),
  ];
  return html`
    ${sectionHead({
      id: 'requests',
      title: t('Requests of the last minute'),
      note: t('All that this agent and the front doors have served, and what fails elsewhere.'),
    })}
    ${refusal(loaded)}
    <div class="cards">
      <${Table}
        rows=${loaded.data && rows.slice(0, PAGE_ROWS)}
        columns=${columns}
        id=${(/** @type {RequestRow} */ row) => row.key}
        empty=${t('No request was reported.')}
      />
    </div>
    ${note(rows.length > PAGE_ROWS && t('and {n} more', { n: rows.length - PAGE_ROWS }))}
    ${note(loaded.data?.IsComplete === false && t('The reports of other agents may be missing.'))}
  `;
}

/** @param {FrontDoor[]} doors With only the routes of the service. */
export function serviceRoutes(doors) {
  const rows = groupAlike(servedRoutes(doors), ({ route }) => route.Origin);
  /** @type {Column<ServedRoute[]>[]} */
  const columns = [
    { title: t('route'), cell: ([{ route }]) => routeAnchor(route) },
    { title: t('matches'), cell: ([{ route }]) => user(route.Condition) },
    { title: t('front door'), cell: doorNodes },
    { title: t('state'), cell: (served) => routeState(served.map(({ route }) => route)) },
  ];
  return (
    rows.length > 0 &&
    html`
      ${sectionHead({ id: 'routes', title: t('Routes of front doors') })}
      <div class="cards">
        <${Table}
          rows=${rows}
          columns=${columns}
          id=${(/** @type {ServedRoute[]} */ served) => served[0].route.Origin}
        />
      </div>
    `
  );
}
