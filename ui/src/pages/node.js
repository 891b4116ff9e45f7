// One node with its instances, checks and sessions.
import { html } from '../lib.js';
import { useLive } from '../live.js';
import {
  Head,
  Write,
  dashboard,
  facts,
  loginHint,
  meaning,
  refusal,
  since,
  state,
} from '../parts/basics.js';
import { stateOf, useCheckCoverage } from '../parts/checked.js';
import { pendingState, usePendingChecks } from '../parts/pending.js';
import { PAGE_ROWS, Table, howToAdd, offset, pager, unlessHidden } from '../parts/table.js';
import { toWrite } from '../permissions.js';
import { fitsPath, instanceLink, isAway, query } from '../route.js';
import { release, t, user } from '../text.js';
import { maintain } from './actions.js';
import { healthColumn, problemColumn, tagsColumn } from './lists.js';

/** @param {{name: string}} props */
export function NodePage({ name }) {
  const [instances, nodes, checks, members, sessions] = useLive([
    `list/instances${query({ node: name, offset: offset() || null })}`,
    `list/nodes${query({ node: name })}`,
    `list/checks${query({ node: name, limit: 2 * PAGE_ROWS })}`,
    !isAway && /^[\w.-]+$/.test(name) && `agent/members${query({ filter: `Name == "${name}"` })}`,
    fitsPath(name) ? `session/node/${encodeURIComponent(name)}` : 'session/list',
  ]);
  /** @type {CatalogNode[] | undefined} */
  const found = nodes.data?.Rows;
  const node = useCheckCoverage('nodes', found, found)?.[0];
  const instanceRows = useCheckCoverage('instances', instances.data?.Rows, instances.data, {
    node: name,
  });
  /** @type {Member | undefined} */
  const member = members.data?.[0];
  /** @type {Check[]} */
  const rows = checks.data?.Rows ?? [];
  const pending = usePendingChecks(rows, { node: name });
  const isOut = [node?.Problem, ...rows].some((it) => it?.CheckID === '_node_maintenance');
  /** @type {Column<Instance>[]} */
  const instanceColumns = [
    {
      title: t('service'),
      cell: (row) => html`
        <a href=${instanceLink(row)}>${user(row.Service)}</a>
      `,
    },
    { title: t('instance'), class: 'wide', cell: (row) => user(row.ID) },
    healthColumn(),
    { title: t('address'), class: 'mono', cell: (row) => user(row.Address) },
    tagsColumn(),
    problemColumn(),
  ];
  /** @type {Column<Check>[]} */
  const checkColumns = [
    {
      title: t('name'),
      cell: (row) => [
        user(row.Name),
        html`
          <br />
          <span class="quiet">${user(row.ServiceID)}</span>
        `,
      ],
    },
    {
      title: t('health'),
      cell: (row) => [
        pending.has(row) ? pendingState() : state(row.Status),
        html`
          <br />
          <span class="quiet">${since(row)}</span>
        `,
      ],
    },
    {
      title: t('output'),
      class: 'cause',
      cell: (row) => html`
        <span class="output mono">${user(row.Output, 1000)}</span>
      `,
    },
  ];
  /** @type {Column<Session>[]} */
  const sessionColumns = [
    { title: t('name'), cell: (row) => user(row.Name) },
    { title: 'ID', class: 'mono', cell: (row) => row.ID },
    { title: 'TTL', cell: (row) => user(row.TTL) },
    {
      title: t('when it ends'),
      class: 'wide',
      cell: (row) => (row.Behavior === 'delete' ? t('keys are deleted') : t('locks are released')),
    },
  ];
  const ownSessions = sessions.data?.filter(
    (/** @type {Session} */ row) => row.Node === node?.Name,
  );
  return html`
    <${Head}
      title=${name}
      note=${node && (node.Unchecked ? t('no check of the node itself') : stateOf(node))}
    >
      ${dashboard('node', name)}
      ${
        node &&
        !isAway &&
        html`
          <${Write}
            permission=${toWrite('node', node.Name)}
            onClick=${() => maintain({ node: node.Name }, !isOut)}
          >
            ${isOut ? t('End maintenance') : t('Maintenance')}
          <//>
        `
      }
    <//>
    ${refusal([instances, nodes, checks, sessions].find((it) => it.error) ?? {})}
    ${
      nodes.data &&
      !node &&
      html`
        <div class="notice warning">
          <p>${t('The catalog has no such node.')}</p>
          ${loginHint()}
        </div>
      `
    }
    ${
      node &&
      html`
        ${
          node.Problem &&
          !node.IsPending &&
          html`
            <p
              class="notice ${node.Problem.CheckID === '_node_maintenance' ? 'warning' : node.Status}"
            >
              ${meaning(node.Problem)}${' '}
              <span class="quiet">${since(node.Problem)}</span>
            </p>
          `
        }
        ${facts([
          [t('address'), user(node.Address)],
          [
            t('role'),
            member
              ? member.Tags.role === 'consul'
                ? t('server')
                : t('client agent')
              : members.data && t('no agent'),
          ],
          [t('version'), user(release(member) ?? node.Meta['consul-version'] ?? '–')],
          ['ID', node.ID && user(node.ID)],
          ...Object.entries(node.Meta)
            .filter(([key, value]) => value && !key.startsWith('consul-'))
            .map(([key, value]) => /** @type {[string, View]} */ ([key, user(value)])),
        ])}
        <h2>${t('Services')}</h2>
        <${Table}
          rows=${instanceRows}
          columns=${instanceColumns}
          id=${(/** @type {Instance} */ row) => row.ID}
          empty=${unlessHidden(instances, 'service:read', howToAdd(t('No service runs here. To register one, run this on the node:'), 'tribune services register -name=web -port=8080'))}
        />
        ${instances.data && pager(instances.data.Total, instances.data.Rows.length)}
        <h2>${t('Checks')}</h2>
        <${Table}
          rows=${checks.data?.Rows}
          columns=${checkColumns}
          id=${(/** @type {Check} */ row) => row.CheckID}
          empty=${unlessHidden(checks, 'service:read', t('Nothing checks this node. Add a check to the registration of a service.'))}
        />
        ${others(checks.data?.Total - rows.length)}
        <h2>${t('Sessions')}</h2>
        <${Table}
          rows=${ownSessions?.slice(0, 2 * PAGE_ROWS)}
          columns=${sessionColumns}
          id=${(/** @type {Session} */ row) => row.ID}
          empty=${unlessHidden(sessions, 'session:read', t('No sessions. A program creates one to hold a lock, as “tribune lock” does.'))}
        />
        ${others(ownSessions?.length - 2 * PAGE_ROWS)}
      `
    }
  `;
}

/** @param {number} n */
const others = (n) =>
  n > 0 &&
  html`
    <p class="quiet">${t('and {n} more', { n })}</p>
  `;
