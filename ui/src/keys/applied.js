// Who has a key or folder: the nodes that apply it, other readers, and pushes in steps.
import { send } from '../api.js';
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { Head, Write, nodeAnchor, refusal, state } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { PAGE_ROWS, Table, offset, pager, unlessHidden } from '../parts/table.js';
import { toWrite } from '../permissions.js';
import { encodePath, fitsPath, query } from '../route.js';
import { clock, relative, t, user, visible } from '../text.js';
import { author } from './author.js';
import { isFolderName, tooOld, viewLink, viewTabs } from './versions.js';

/** The nodes that a step names. The others are counted. */
const NAMED_MAX = 8;
/** From good to bad. */
const STATES = ['current', 'behind', 'silent', 'down', 'failed'];

/** @param {string} name That of a node's state, or of a push's. */
function stateWord(name) {
  /** @type {Record<string, [Health, string]>} */
  const all = {
    current: ['passing', t('current')],
    behind: ['warning', t('behind')],
    silent: ['warning', t('no report')],
    down: ['critical', t('down')],
    failed: ['critical', t('failed')],
    running: ['warning', t('running')],
    done: ['passing', t('done')],
    undone: ['critical', t('undone')],
  };
  return state(...(all[name] ?? [name]));
}

/** @param {NodeProgress[]} nodes */
const share = (nodes) =>
  t('{n} of {total} nodes has it|{n} of {total} nodes have it', {
    n: nodes.filter((it) => it.State === 'current').length,
    total: nodes.length,
  });

/** @param {Rollout} push */
const stepOf = (push) => t('step {n} of {total}', { n: push.Step, total: push.Steps.length + 1 });

/** @param {{name: string}} props */
export function WhoHasIt({ name }) {
  const path = encodePath(name);
  /** @type {Loaded<Rollout[] | null>[]} */
  const [pushes] = useLive([`kv-push/${path}`]);
  /** @type {Loaded<Applied | null>[]} */
  const [applied] = useLive([`kv/${path}?applied`], false);
  const { Nodes, Listeners, Applications } = applied.data ?? {};
  // An older agent does not know the one route, and takes the other for a read of the key.
  const isOld = pushes.error?.status === 404 || (applied.data !== undefined && !Nodes);
  const shown = Nodes?.toSorted(
    (one, other) => STATES.indexOf(other.State) - STATES.indexOf(one.State),
  ).slice(offset(), offset() + PAGE_ROWS);
  /** @type {Column<NodeProgress>[]} */
  const nodeColumns = [
    { title: t('node'), cell: (row) => nodeAnchor(row.Node) },
    { title: t('state'), cell: (row) => stateWord(row.State) },
    { title: t('version'), cell: (row) => row.Syncs.map(version) },
    {
      title: t('reported'),
      class: 'wide quiet',
      cell: (row) => row.Syncs.length > 0 && relative(-row.AgeMs / 1000),
    },
    { title: t('what is wrong'), cell: (row) => user(row.Error, 600) },
  ];
  /** @type {Column<KeyListener>[]} */
  const listenerColumns = [
    { title: t('address'), cell: (row) => user(row.Address) },
    { title: t('node'), cell: (row) => nodeAnchor(row.Node) },
    { title: t('key'), class: 'mono', cell: (row) => [user(row.Key), row.Recurse && '*'] },
    { title: t('follows by'), cell: (row) => (row.Feed ? t('feed') : t('blocking query')) },
  ];
  return html`
    <${Head} title=${name || t('Keys')} isCode=${!!name} note=${!!Nodes?.length && share(Nodes)} />
    ${viewTabs(name)}${isOld ? tooOld() : refusal(applied.error ? applied : pushes)}
    ${pushes.data
      ?.filter((it, at) => !at || it.State === 'running')
      .map(
        (it) => html`
          <${Push} key=${it.ID} push=${it} />
        `,
      )}
    ${
      Nodes &&
      Listeners &&
      html`
        ${Applications && applicationsTable(Applications)}
        <h2>${t('Nodes')}</h2>
        <${Table}
          rows=${shown}
          columns=${nodeColumns}
          id=${(/** @type {NodeProgress} */ row) => row.Node}
          empty=${unlessHidden(applied, 'node:read', t('No node applies this. Add a sync block to an agent’s configuration.'))}
        />
        ${pager(Nodes.length, shown?.length ?? 0)}
        <h2>${t('Listeners')}</h2>
        <${Table}
          rows=${Listeners.slice(0, PAGE_ROWS)}
          columns=${listenerColumns}
          id=${JSON.stringify}
          empty=${unlessHidden(applied, 'node:read', t('No program follows this now. Watches and blocking queries appear here.'))}
        />
        ${Listeners.length > PAGE_ROWS && t('and {n} more', { n: Listeners.length - PAGE_ROWS })}
      `
    }
  `;
}

/**
 * Lists the Nacos applications that follow the keys, with the outdated ones first.
 * @param {ApplicationStatus[]} applications
 */
function applicationsTable(applications) {
  const rows = applications.toSorted((one, other) => Number(one.Current) - Number(other.Current));
  /** @type {Column<ApplicationStatus>[]} */
  const columns = [
    { title: t('application'), cell: (row) => user(row.Name) },
    { title: t('state'), cell: (row) => stateWord(row.Current ? 'current' : 'behind') },
    { title: t('number of instances'), cell: (row) => String(row.Instances) },
    { title: t('address'), cell: (row) => user(row.Addresses.join(', ')) },
    { title: t('node'), cell: (row) => nodeAnchor(row.Node) },
    { title: t('key'), class: 'mono', cell: (row) => user(row.Key) },
  ];
  return html`
    <h2>${t('Applications')}</h2>
    <${Table} rows=${rows.slice(0, PAGE_ROWS)} columns=${columns} id=${JSON.stringify} />
    ${rows.length > PAGE_ROWS && t('and {n} more', { n: rows.length - PAGE_ROWS })}
  `;
}

/** @param {SyncStatus} sync */
const version = ({ Name, Applied }) => html`
  <div>
    ${Applied ? t('index {n}', { n: String(Applied.Index) }) : t('none yet')}
    ${Applied?.Pushes.map((id) => ` + ${t('push {id}', { id: String(id) })}`)}
    <div class="mono quiet wide">${user(Name, 80)}</div>
  </div>
`;

/** @param {{push: Rollout}} props */
function Push({ push }) {
  const { ID, Prefix, Steps, Step, State, Written } = push;
  const isRunning = State === 'running';
  const goal = Written ? `=${Written}` : `&push=${ID}`;
  /** @type {Loaded<Applied | null>[]} */
  const [{ data }] = useLive([isRunning && `kv/${encodePath(Prefix)}?applied${goal}`], false);
  // Steps have the names of nodes in lower case.
  const selected = new Set(Steps[Step - 1]);
  const nodes = data?.Nodes?.filter((it) => Written || selected.has(it.Node.toLowerCase()));
  const stop = () =>
    ask({
      title: t('Stop the push to {name}?', { name: visible(Prefix, 80) || t('All keys') }),
      body: t('All nodes go back to the old values.'),
      button: t('Stop and undo'),
      isDangerous: true,
      run: () =>
        send('DELETE', `kv-push/${encodePath(Prefix)}${query({ id: ID })}`).then(() => t('Done.')),
    });
  /** @type {Column<number>[]} */
  const columns = [
    { title: t('step'), class: 'number', cell: (step) => step },
    { title: t('nodes'), cell: (step) => stepNodes(Steps[step - 1]) },
    {
      title: t('state'),
      cell: (step) =>
        step < Step
          ? stateWord('done')
          : step > Step
            ? t('not begun')
            : [stateWord(State), nodes && ` · ${share(nodes)}`],
    },
  ];
  const errors = nodes?.filter((it) => it.Error).slice(0, NAMED_MAX) ?? [];
  return html`
    <section class="push">
      <div class="head">
        <h2>${t('Staged rollout {id}', { id: String(ID) })}</h2>
        <span role="status">${stateWord(State)}${' · '}${stepOf(push)}</span>
        <div class="actions">
          ${
            isRunning &&
            fitsPath(Prefix) &&
            html`
              <${Write} permission=${toWrite('key', Prefix)} class="danger" onClick=${stop}>
                ${t('Stop and undo')}
              <//>
            `
          }
        </div>
      </div>
      <p class="quiet">
        ${user(Prefix)}${` · ${t('{n} key|{n} keys', { n: push.Keys })} · ${clock(push.Time)} · `}
        ${author(push.Author)}${push.Reason && [' · ', user(push.Reason, 512)]}
      </p>
      ${[push.Error, ...errors.map((it) => `${it.Node}: ${it.Error}`)].map(
        (text) =>
          text &&
          html`
            <p class="notice warning output">${user(text, 2000)}</p>
          `,
      )}
      <${Table} rows=${[...Steps, []].map((_, at) => at + 1)} columns=${columns} id=${String} />
    </section>
  `;
}

/** @param {string[] | undefined} names None for the last step. */
const stepNodes = (names) =>
  names
    ? [
        names.slice(0, NAMED_MAX).map((name, at) => [at > 0 && ', ', nodeAnchor(name)]),
        names.length > NAMED_MAX && ` ${t('and {n} more', { n: names.length - NAMED_MAX })}`,
      ]
    : t('all others: this step writes the keys');

/** A line for each push in steps that runs, and nothing after a refusal.
 * @param {{prefix: string}} props */
export function RunningPushes({ prefix }) {
  /** @type {Loaded<Rollout[] | null>[]} */
  const [{ data }] = useLive([fitsPath(prefix) && `kv-push/${encodePath(prefix)}`], false);
  return data
    ?.filter((it) => it.State === 'running')
    .map(
      (it) => html`
        <p class="notice">
          <a href=${viewLink(isFolderName(it.Prefix) ? it.Prefix : '', { mode: 'applied' })}>
            ${t('Staged rollout {id}', { id: String(it.ID) })}
          </a>
          ${' · '}${user(it.Prefix)}${' · '}${stepOf(it)}
        </p>
      `,
    );
}
