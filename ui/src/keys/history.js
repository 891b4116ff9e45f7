// The history of a key or folder: its changes, any two versions side by side, and undo.
import { send } from '../api.js';
import { html, useRef, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Head, Write, failure, refusal } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { Table, unlessHidden } from '../parts/table.js';
import { toWrite } from '../permissions.js';
import { encodePath, go, here, param, query } from '../route.js';
import { t, user, visible } from '../text.js';
import { Difference } from './code.js';
import { heldNote, toText } from './store.js';
import {
  changeColumns,
  changesOf,
  historyPath,
  isFolderName,
  tooOld,
  viewLink,
  viewTabs,
} from './versions.js';

/** The keys of one comparison. The others are counted. */
const COMPARED_MAX = 20;

/** @param {{name: string}} props */
export function History({ name }) {
  const [loaded] = useLive([historyPath(name, param('before'))]);
  const [error, setError] = useState(null);
  const found = changesOf(loaded.data);
  const changes = found?.changes ?? [];
  const newest = param('before') ? undefined : changes[0];
  // Without a choice, the page shows what one change did.
  const to = Number(param('to')) || changes[0]?.Index;
  const isOrigin = changes.some((it) => it.Index === to && !it.Time);
  /** A version without a time is older than the history, which lacks the rest of its folder.
   * @param {number} index */
  function previous(index) {
    const row = changes.find((_, at) => changes[at - 1]?.Index === index);
    return row && (row.Time || !isFolderName(name)) ? row.Index : index - 1;
  }
  const from = Number(param('from')) || (isOrigin ? 0 : previous(to));
  /** @param {number} index */
  const restore = (index, isLast = false) =>
    undo(name, index, isLast ? changes : undefined).then(() => setError(null), setError);
  /** @param {string} side @param {string} title @param {number} chosen @returns {Column<Change>} */
  const choice = (side, title, chosen) => ({
    title,
    class: 'number',
    cell: ({ Index }) => html`
      <input
        type="radio"
        name=${side}
        aria-label=${`${title}: ${Index}`}
        checked=${Index === chosen}
        onChange=${() => go(here({ from, to, [side]: Index }), true)}
      />
    `,
  });
  /** @type {Column<Change>[]} */
  const columns = [
    ...changeColumns(name, (row) => here({ from: null, to: row.Index })),
    choice('from', t('left'), from),
    choice('to', t('right'), to),
    {
      title: t('state'),
      class: 'number',
      cell: (row) =>
        row === newest
          ? t('current')
          : html`
              <${Write}
                permission=${toWrite('key', name)}
                class="plain"
                onClick=${() => restore(row.Index)}
              >
                ${t('Restore')}
              <//>
            `,
    },
  ];
  const path = `kv/${encodePath(name)}${query({ diff: from, to })}&stale`;
  return html`
    <${Head} title=${name || t('Keys')} isCode=${!!name}>
      ${
        newest?.Time &&
        html`
          <${Write}
            permission=${toWrite('key', name)}
            onClick=${() => restore(previous(newest.Index), true)}
          >
            ${t('Undo the last change')}
          <//>
        `
      }
    <//>
    ${viewTabs(name)}${refusal(loaded)}${failure(error)}
    ${loaded.data !== undefined && !found && tooOld()}
    <div class="versions cards">
      <${Table}
        rows=${found?.changes}
        columns=${columns}
        id=${(/** @type {Change} */ row) => row.Index}
        empty=${unlessHidden(loaded, 'key:read', t('The history has no changes.'))}
      />
    </div>
    <div class="pager">
      ${
        param('before') &&
        html`
          <a class="button" href=${here({ before: null })}>${t('Newest')}</a>
        `
      }
      ${
        found?.hasOlder &&
        html`
          <a class="button" href=${here({ before: changes.at(-1)?.Index })}>${t('Older')}</a>
        `
      }
    </div>
    ${
      found &&
      from > 0 &&
      html`
        <h2>${t('From index {from} to index {to}', { from: String(from), to: String(to) })}</h2>
        <${Comparison} key=${path} path=${path} />
      `
    }
  `;
}

/** The past does not change, so one answer is enough. @param {{path: string}} props */
function Comparison({ path }) {
  const kept = useRef(/** @type {KeyDiff[] | null} */ (null));
  const [loaded] = useLive([async () => (kept.current ??= (await readDiff(path)).diffs)], false);
  return [refusal(loaded), loaded.data && differences(loaded.data, true)];
}

/** `index` is that of the state which has answered. @param {string} path */
async function readDiff(path) {
  /** @type {{data: KeyDiff[] | null, headers: Headers}} */
  const { data, headers } = await send('GET', path);
  return { diffs: data?.filter((it) => 'After' in it) ?? [], index: headers.get('x-consul-index') };
}

/** @param {KeyDiff[]} diffs @param {boolean} isSplit */
const differences = (diffs, isSplit) => [
  diffs.slice(0, COMPARED_MAX).map(({ Key, Before, After }) => {
    const [before, after] = [Before, After].map((row) => toText(row?.Value));
    const old = Before?.Flags ?? '0';
    const note = After
      ? [
          !Before && t('new'),
          old !== After.Flags && t('flags {n}', { n: `${old} → ${After.Flags}` }),
        ]
          .filter(Boolean)
          .join(', ')
      : t('deleted');
    return html`
      <p class="mono">
        ${user(Key)}${' '}
        <span class="quiet">${note}</span>
      </p>
      ${
        before === null || after === null
          ? html`
              <p class="notice">${t('The value is not text.')}</p>
            `
          : html`
              <${Difference} before=${before} after=${after} isSplit=${isSplit} />
            `
      }
    `;
  }),
  html`
    <p class="empty">
      ${!diffs.length && t('No key differs.')}
      ${diffs.length > COMPARED_MAX && t('and {n} more', { n: diffs.length - COMPARED_MAX })}
    </p>
  `,
];

/** Warns if an undo of the last change would bring back what an undo has reverted.
 * @param {string} path @param {Change[]} changes */
async function redoNote(path, [last, reverted]) {
  // An undo always has a reason, but the user may have given it. A deletion proves nothing: every key
  // was absent once.
  const restoresEarlier = () =>
    readDiff(`kv/${path}?diff=${reverted.Index - 1}`).then(
      ({ diffs }) => !diffs.length,
      () => false,
    );
  return (
    (last.IsUndo ||
      (last.Reason &&
        reverted &&
        last.versions.some((it) => !it.Deleted) &&
        (await restoresEarlier()))) &&
    t('This reverts an undo. To go further back, cancel and restore an older version in the list.')
  );
}

/** Writes only the difference that was shown: `cas` refuses it after any later change.
 * @param {string} name @param {number} index
 * @param {Change[]} [changes] Given to undo the last of them, which the servers refuse after a failed push. */
async function undo(name, index, changes) {
  const path = encodePath(name);
  const { diffs, index: cas } = await readDiff(`kv/${path}?diff=${changes ? '' : index}`);
  const params = { index: changes ? null : index, cas: cas ?? 0, recurse: !name };
  // The servers decide which keys stay. If they refuse this, the real call shows why.
  /** @type {KeyDiff[]} */
  const planned = await send('PUT', `dry-run/kv-undo/${path}${query(params)}`).then(
    ({ data }) => data,
    () => diffs.map(({ Key, Before, After }) => ({ Key, Before: After, After: Before })),
  );
  const changed = new Set(planned.map((it) => it.Key));
  const notes = [
    changes && (await redoNote(path, changes)),
    heldNote(diffs.map((it) => it.Key).filter((key) => !changed.has(key))),
  ];
  ask({
    title: t('Restore {name} as of index {index}?', {
      name: visible(name, 80) || t('All keys'),
      index: String(index),
    }),
    body: html`
      ${notes.map(
        (note) =>
          note &&
          html`
            <p class="notice warning">${note}</p>
          `,
      )}
      <div class="versions" tabindex="0">${differences(planned, false)}</div>
    `,
    field: { label: t('Reason (optional)') },
    button: t('Restore'),
    isDangerous: true,
    async run(reason) {
      await send('PUT', `kv-undo/${path}${query({ ...params, reason })}`);
      go(viewLink(name, { mode: 'history' }), true);
      return t('Done.');
    },
  });
}
