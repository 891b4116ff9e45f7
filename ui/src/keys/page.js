// Keys: the tree on the left, and a folder or a key on the right.
import { html, useMemo, useRef, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Head, Write, failure, note, refusal } from '../parts/basics.js';
import { download } from '../parts/download.js';
import { draftOf } from '../parts/draft.js';
import { Field, Table, howToAdd, offset, pager, unlessHidden } from '../parts/table.js';
import { opensEditor, toCreate, toWrite } from '../permissions.js';
import {
  encodePath,
  fitsPath,
  folderLink,
  go,
  here,
  keyLink,
  link,
  param,
  query,
  route,
  settings,
} from '../route.js';
import { bytes, number, t, user } from '../text.js';
import { copy, exportFolder, importFolder, parentOf, remove } from './actions.js';
import { RunningPushes, WhoHasIt } from './applied.js';
import { Code } from './code.js';
import { Edit } from './edit.js';
import { History } from './history.js';
import { read, toBytes, toText } from './store.js';
import { isFolderName, keyName, viewTabs } from './versions.js';

const TREE_ROWS_STEP = 100;
const TREE_DEPTH_MAX = 12;
const PUT_EXAMPLE = 'tribune kv put app/color blue';

/** Consul's paths are kv/FOLDER/, kv/KEY/edit and kv/FOLDER/create. */
export function KeysPage() {
  const path = route.value.rest.join('/');
  const key = param('key') || path.match(/^(.+)\/edit$/s)?.[1];
  const isNew = !settings.isReadOnly && (param('mode') === 'create' || /(^|\/)create$/.test(path));
  const prefix = key
    ? parentOf(key)
    : param('prefix') || path.replace(/(^|\/)create$/, '$1').replace(/[^/]$/, '$&/');
  const name = key ?? prefix;
  const isEditing = param('mode') === 'edit' && opensEditor(toWrite('key', name));
  const view = new Map([
    ['history', History],
    ['applied', WhoHasIt],
  ]).get(param('mode'));
  return html`
    <div class=${isEditing || isNew ? 'split whole' : 'split'}>
      <div>
        ${
          view && fitsPath(name)
            ? html`
                <${view} key=${name} name=${name} />
              `
            : key
              ? html`
                  <${Key} key=${key} name=${key} isEditing=${isEditing} />
                `
              : isNew
                ? html`
                    <${Edit} key=${prefix} name=${prefix} row=${null} isNew />
                  `
                : html`
                    <${Folder} key=${prefix} prefix=${prefix} />
                  `
        }
      </div>
      ${
        !isEditing &&
        !isNew &&
        html`
          <nav class="tree" aria-label=${t('Folders')}>
            <a href=${folderLink('')} aria-current=${!key && !prefix && 'page'}>${t('All keys')}</a>
            <${Tree} prefix="" open=${prefix} current=${name} depth=${0} />
          </nav>
        `
      }
    </div>
  `;
}

/** The folders on the way to `open` are unfolded.
 * @param {{prefix: string, open: string, current: string, depth: number}} props */
function Tree({ prefix, open, current, depth }) {
  const [from, setFrom] = useState(0);
  /** @type {Loaded<Page<ListedKey>>[]} */
  const [{ data }] = useLive(
    [`list/folder${query({ prefix, offset: from, limit: TREE_ROWS_STEP })}`],
    false,
  );
  const rows =
    data?.Rows.filter((row) => row.Key !== prefix).map(({ Key, Keys }) => ({ Key, Keys })) ?? [];
  const rest = data ? data.Total - from - data.Rows.length : 0;
  const onWay = open.startsWith(prefix) && open.slice(prefix.length).match(/^[^/]*\//)?.[0];
  if (onWay && !rows.some((row) => row.Key === prefix + onWay))
    rows.push({ Key: prefix + onWay, Keys: 0 });
  return html`
    <ul>
      ${rows.map(({ Key, Keys }) => {
        const isFolder = Key.endsWith('/');
        const isOpen = isFolder && open.startsWith(Key) && depth < TREE_DEPTH_MAX;
        return html`
          <li key=${Key}>
            <a
              href=${isFolder ? folderLink(Key) : keyLink(Key)}
              aria-current=${Key === current && 'page'}
              class=${isOpen ? 'open' : isFolder ? 'closed' : ''}
            >
              ${user(Key.slice(prefix.length), 80)}
              ${
                isFolder &&
                Keys > 0 &&
                html`
                  <span class="quiet">${number(Keys)}</span>
                `
              }
            </a>
            ${
              isOpen &&
              html`
                <${Tree} prefix=${Key} open=${open} current=${current} depth=${depth + 1} />
              `
            }
          </li>
        `;
      })}${
        data &&
        data.Total > data.Rows.length &&
        html`
          <li>
            ${
              from > 0 &&
              html`
                <button class="plain" onClick=${() => setFrom(Math.max(0, from - TREE_ROWS_STEP))}>
                  ${t('Previous')}
                </button>
              `
            }
            ${
              rest > 0 &&
              html`
                <button class="plain" onClick=${() => setFrom(data.Total - rest)}>
                  ${t('and {n} more', { n: rest })}
                </button>
              `
            }
          </li>
        `
      }
    </ul>
  `;
}

/** An action's error, and a function that makes a handler of an action.
 * @returns {[unknown, (action: () => Promise<void>) => () => void]} */
function useAction() {
  const [error, setError] = useState(null);
  return [error, (action) => () => action().then(() => setError(null), setError)];
}

/** @param {string} name @param {ReturnType<typeof useAction>[1]} run @param {KeyRow} [row] None for a folder. */
const changes = (name, run, row) => html`
  <${Write} permission=${toWrite('key', name)} onClick=${run(() => copy(name, !row, false))}>
    ${t('Copy')}
  <//>
  <${Write} permission=${toWrite('key', name)} onClick=${run(() => copy(name, !row, true))}>
    ${t('Rename')}
  <//>
  <${Write}
    permission=${toWrite('key', name)}
    class="danger"
    onClick=${run(() => remove(name, row))}
  >
    ${t('Delete')}
  <//>
`;

/** @returns {Column<ListedKey>} */
const valueColumn = () => ({
  title: t('value'),
  class: 'mono quiet excerpt',
  cell: (row) => user(row.Excerpt.replace(/\s+/g, ' ')),
});

/** @param {{prefix: string}} props */
function Folder({ prefix }) {
  /** @type {Loaded<Page<ListedKey>>[]} */
  const [page] = useLive([
    `list/keys${query({ prefix, search: param('search'), offset: offset() || null })}`,
  ]);
  const [error, run] = useAction();
  // Values are often passwords. This is not in the address, so that no link reveals them.
  const [showsValues, setShowsValues] = useState(false);
  const file = useRef(/** @type {HTMLInputElement | null} */ (null));
  async function onFile() {
    const [chosen] = file.current?.files ?? [];
    if (chosen)
      await importFolder(prefix, chosen).finally(() =>
        Object.assign(file.current ?? {}, { value: '' }),
      );
  }
  /** @type {Column<ListedKey>[]} */
  const columns = [
    {
      title: t('key'),
      class: 'mono',
      cell: (row) => html`
        <a href=${keyLink(row.Key)}>${keyName(row.Key.slice(prefix.length) || row.Key)}</a>
        ${
          row.Locked &&
          html`
            ${' '}
            <span class="tag">${t('locked')}</span>
          `
        }
      `,
    },
    ...(showsValues ? [valueColumn()] : []),
    { title: t('size'), class: 'number wide', cell: (row) => bytes(row.Bytes) },
  ];
  const { data } = page;
  return html`
    <${Head}
      title=${prefix || t('Keys')}
      isCode=${!!prefix}
      note=${data && t('{n} key|{n} keys', { n: data.Total })}
    >
      <button onClick=${run(() => exportFolder(prefix))}>${t('Export')}</button>
      <${Write} permission=${toCreate('key', prefix)} onClick=${() => file.current?.click()}>
        ${t('Import')}
      <//>
      ${prefix && changes(prefix, run)}
      <${Write}
        permission=${toCreate('key', prefix)}
        class="main"
        onClick=${() => go(here({ mode: 'create', search: null, offset: null }))}
      >
        ${t('New key')}
      <//>
    <//>
    ${viewTabs(prefix)}
    <${RunningPushes} prefix=${prefix} />
    <input ref=${file} type="file" hidden onChange=${run(onFile)} />
    <div class="controls">
      <${Field} name="search" label=${t('Search names and values')} />
      <button class="end" onClick=${() => setShowsValues(!showsValues)}>
        ${showsValues ? t('Hide values') : t('Show values')}
      </button>
    </div>
    ${refusal(page)}${failure(error)}
    <${Table}
      rows=${data?.Rows}
      columns=${columns}
      id=${(/** @type {ListedKey} */ row) => row.Key}
      empty=${unlessHidden(page, 'key:read', howToAdd(t('No keys here yet. Create one with “New key”, or on the command line:'), PUT_EXAMPLE))}
    />
    ${data && pager(data.Total, data.Rows.length)}
    ${note(!!data?.Total && page.isPartial && t('This list leaves out the keys for which you lack key:read.'))}
  `;
}

/** @param {{name: string, isEditing: boolean}} props */
function Key({ name, isEditing }) {
  /** @type {Loaded<KeyRow[] | null>[]} */
  const [loaded] = useLive(
    [fitsPath(name) ? `kv/${encodePath(name)}` : () => read(name, false)],
    true,
    { topic: `key:${name}` },
  );
  const [error, run] = useAction();
  const row = loaded.data?.[0] ?? null;
  const [text, content] = useMemo(() => [toText(row?.Value), toBytes(row?.Value)], [row?.Value]);
  const isLoaded = loaded.data !== undefined;
  const hasDraft = opensEditor(toWrite('key', name)) && draftOf(`kv/${name}`);
  if (isEditing && (hasDraft || (isLoaded && text !== null))) {
    return isLoaded
      ? html`
          <${Edit} name=${name} row=${row} />
        `
      : refusal(loaded);
  }
  const details = row && [
    bytes(content.length),
    t('index {n}', { n: String(row.ModifyIndex) }),
    row.Flags !== '0' && t('flags {n}', { n: row.Flags }),
    row.Session && t('locked by the session {id}', { id: row.Session }),
  ];
  return html`
    <${Head} title=${name} isCode note=${details?.filter(Boolean).join(' · ')}>
      ${row && changes(name, run, row)}
      ${
        isLoaded &&
        (hasDraft || text !== null) &&
        html`
          <${Write}
            permission=${toWrite('key', name)}
            class="main"
            onClick=${() => go(here({ mode: 'edit' }), true)}
          >
            ${row ? t('Edit') : t('Create')}
          <//>
        `
      }
    <//>
    ${!isFolderName(name) && viewTabs(name)}${refusal(loaded)}${failure(error)}
    ${
      hasDraft &&
      html`
        <p class="notice">${t('You have unsaved changes. “Edit” shows them.')}</p>
      `
    }
    ${
      isLoaded &&
      !row &&
      html`
        <p class="notice warning">
          ${name.includes('\uFFFD') ? t('The name is not UTF-8. Use the HTTP API for this key.') : t('There is no such key.')}
        </p>
      `
    }
    ${
      row &&
      (text === null
        ? html`
            <p class="notice">${t('The value is not text.')}</p>
          `
        : html`
            <${Code} text=${text} />
          `)
    }
    ${
      row &&
      html`
        <div class="actions foot">
          <button
            class="plain"
            onClick=${() => download(name, text === null ? 'bin' : 'txt', content)}
          >
            ${t('Download the value')}
          </button>
          ${
            settings.hasAcl &&
            html`
              <a href=${link('acls/who', { of: name })}>${t('Who may write this key?')}</a>
            `
          }
        </div>
      `
    }
  `;
}
