// The lists of services and nodes. The server searches, sorts and cuts them into pages.
import { html, useState } from '../lib.js';
import { hasLeader, useLive } from '../live.js';
import { explain } from '../now/reasons.js';
import { failingServices } from '../outcomes/failing.js';
import {
  Head,
  failure,
  loginHint,
  meaning,
  nodeAnchor,
  note,
  refusal,
  state,
  tagList,
} from '../parts/basics.js';
import { checkedState, stateOf, useCheckCoverage } from '../parts/checked.js';
import { downloadCsv } from '../parts/download.js';
import { readRows, useHealthList } from '../parts/health-list.js';
import {
  Field,
  Table,
  howToAdd,
  paged,
  pager,
  selection,
  share,
  statusTabs,
  sum,
} from '../parts/table.js';
import { param, serviceLink, settings } from '../route.js';
import { number, relative, rich, t, user } from '../text.js';

/** @returns {Column<{Status: Health, Problem: Check | null} & CheckCoverage>} */
export const healthColumn = () => ({
  title: t('health'),
  cell: stateOf,
  text: (row) => (row.IsPending ? 'pending' : row.Status),
});

/** @returns {Column<{Tags: string[]}>} */
export const tagsColumn = () => ({
  title: t('tags'),
  class: 'wide',
  cell: (row) => tagList(row.Tags),
  text: (row) => row.Tags.join(' '),
});

/** @returns {Column<{Problem: Check | null}>} */
export const problemColumn = () => ({
  title: t('what is wrong'),
  class: 'wide quiet cause',
  cell: ({ Problem }) => Problem && meaning(Problem),
  text: ({ Problem }) => (Problem ? `${Problem.Name}: ${Problem.Output}` : ''),
});

/** An instance without a check passes, as in the API. The bar is green only for those with one.
 * @returns {Column<Pick<Service, 'Instances'> & CheckCoverage>} */
const passingColumn = () => ({
  title: t('passing'),
  class: 'number',
  text: (row) => row.Instances.Passing,
  cell: ({ Instances, Unchecked, IsPending }) => [
    t('{n} of {total}', { n: Instances.Passing, total: sum(Instances) }),
    share(Instances, Unchecked ?? Instances.Passing, IsPending ? Instances.Critical : 0),
  ],
});

/** An optional column is shown only if a row has a text for it.
 * @template Row @typedef {Column<Row> & {isOptional?: boolean}} ListColumn */

/** @returns {ListColumn<Service & CheckCoverage>} */
const sidecarsColumn = () => ({
  isOptional: true,
  title: t('sidecars'),
  class: 'number wide',
  text: ({ Sidecars }) => (Sidecars ? `${Sidecars.Passing} of ${sum(Sidecars)}` : ''),
  cell({ Sidecars, IsPending }) {
    if (!Sidecars) return null;
    const passing = t('{n} of {total}', { n: Sidecars.Passing, total: sum(Sidecars) });
    if (IsPending || Sidecars.Passing === sum(Sidecars)) return passing;
    return state(Sidecars.Critical === sum(Sidecars) ? 'critical' : 'warning', passing);
  },
});

/** While there is no leader, the copies from which a client agent answers. */
export function KnownServices() {
  /** @type {Loaded<KnownService[]>[]} */
  const [{ data }] = useLive([!hasLeader.value && 'list/known-services'], false);
  /** @type {Column<KnownService>[]} */
  const columns = [
    { title: t('name'), cell: (row) => user(row.Name) },
    { title: t('health'), cell: checkedState },
    passingColumn(),
    { title: t('last confirmed'), cell: (row) => relative(-row.AgeMs / 1000) },
  ];
  const search = param('search').toLowerCase();
  return (
    !!data?.length &&
    html`
      <section class="known">
        <h2>${t('Services that this agent knows')}</h2>
        <p>${t('DNS and load balancers use these copies until a server is back.')}</p>
        ${paged(
          data.filter((row) => row.Name.toLowerCase().includes(search)),
          columns,
          (row) => row.Name,
          t('Nothing matches.'),
        )}
      </section>
    `
  );
}

/** @template {{Name: string, Status: Health}} Row
 * @param {{list: 'nodes' | 'services', title: string, example: string, columns: ListColumn<Row>[], fold?: boolean,
 *   adding: {text: string, command: string}, hidden: string}} props `hidden` explains a list that
 *   access control has emptied. */
function ListPage({ list, title, example, columns, fold, adding, hidden }) {
  const wanted = { ...selection(), fold };
  /** @type {Loaded<import('../parts/health-list.js').HealthPage<Row>>} */
  const page = useHealthList(list, wanted);
  const [error, setError] = useState(null);
  const { data } = page;
  const rows = useCheckCoverage(list, data?.Rows, data, wanted);
  const isNarrowed = Object.values(selection()).some(Boolean);
  const whyEmpty = page.isPartial ? hidden : howToAdd(adding.text, adding.command);
  const help = isNarrowed ? t('Nothing matches.') : whyEmpty;
  const mayHideSidecars = fold && page.isPartial && settings.hasMesh !== false && !!data?.Total;
  // The servers register themselves, so a new cluster has this one service.
  const isNew =
    !isNarrowed &&
    !page.isPartial &&
    list === 'services' &&
    data?.Total === 1 &&
    data.Rows[0]?.Name === 'consul';
  async function downloadAll() {
    /** @type {Row[]} */
    const allRows = await readRows(list, wanted);
    downloadCsv(list, allRows, columns);
  }
  return html`
    <${Head} title=${title} note=${data && number(data.Total)}>
      <button onClick=${() => downloadAll().then(() => setError(null), setError)}>
        ${t('Download CSV')}
      </button>
    <//>
    <div class="controls">
      <${Field} name="search" label=${t('Search')} />
      <${Field} name="filter" label=${t('Filter')} hint=${example} onEnter />
      ${data && statusTabs(data.Counts, data.Pending)}
    </div>
    ${refusal(page)}${failure(error)}
    ${
      wanted.filter &&
      page.error?.status === 500 &&
      html`
        <p>
          ${rich('A filter looks like {example}.', {
            example: html`
              <code>${example}</code>
            `,
          })}
        </p>
      `
    }
    <${Table}
      rows=${rows}
      columns=${columns.filter((column) => !column.isOptional || data?.Rows.some((row) => column.text?.(row)))}
      id=${(/** @type {Row} */ row) => row.Name}
      empty=${help}
    />
    ${
      isNew &&
      html`
        <div class="empty">${help}</div>
      `
    }
    ${note(mayHideSidecars && t('The health of a service leaves out the sidecars that you may not read.'))}
    ${data && (data.Total ? pager(data.Total, data.Rows.length) : loginHint())}
  `;
}

export function ServicesPage() {
  /** @type {Loaded<Diagnosis>[]} */
  const [diagnosis] = useLive(['status/problems'], false);
  const failing = failingServices(diagnosis.data);
  /** A check that has failed says more than its effect on requests.
   * @param {Service & CheckCoverage} row */
  const requestProblem = (row) =>
    row.Status === 'passing' || row.IsPending ? failing.get(row.Name.toLowerCase()) : undefined;
  const checkProblemColumn = problemColumn();
  /** @type {Column<Service>[]} */
  const columns = [
    {
      title: t('name'),
      cell: (row) => html`
        <a href=${serviceLink(row.Name)}>${user(row.Name)}</a>
      `,
      text: (row) => row.Name,
    },
    {
      ...healthColumn(),
      cell(row) {
        const problem = requestProblem(row);
        return problem ? state(problem.Severity, t('requests fail')) : checkedState(row);
      },
    },
    passingColumn(),
    tagsColumn(),
    {
      ...checkProblemColumn,
      cell(row) {
        const problem = requestProblem(row);
        if (!problem) return checkProblemColumn.cell(row);
        return explain(problem)?.why ?? user(problem.Cause);
      },
    },
    sidecarsColumn(),
  ];
  return html`
    <${ListPage}
      list="services"
      title=${t('Services')}
      columns=${columns}
      example='Service.Tags contains "v7"'
      fold
      hidden=${t('There is no service that you may read. That needs service:read, and node:read on the nodes of its instances.')}
      adding=${{ text: t('No service of yours is registered. To add one:'), command: 'tribune services register -name=web -port=8080' }}
    />
    <${KnownServices} />
  `;
}

export function NodesPage() {
  /** @type {Column<CatalogNode>[]} */
  const columns = [
    { title: t('name'), cell: (row) => nodeAnchor(row.Name), text: (row) => row.Name },
    healthColumn(),
    {
      title: t('address'),
      class: 'mono',
      cell: (row) => user(row.Address),
      text: (row) => row.Address,
    },
    {
      title: t('instances'),
      class: 'number wide',
      cell: (row) => number(row.Instances),
      text: (row) => row.Instances,
    },
    problemColumn(),
  ];
  return html`
    <${ListPage}
      list="nodes"
      title=${t('Nodes')}
      columns=${columns}
      example='Meta.rack == "a7"'
      hidden=${t('There is no node that you may read. That needs node:read.')}
      adding=${{ text: t('No node is registered. To add one, start an agent on it:'), command: 'tribune agent -data-dir=data -retry-join=SERVER' }}
    />
  `;
}
