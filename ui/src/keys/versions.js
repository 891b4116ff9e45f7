// What the pages about the history of keys share with the first page.
// No request has `recurse`: an agent of an older version ignores `history`, and would send all values.
import { get } from '../api.js';
import { html, useRef } from '../lib.js';
import { useLive } from '../live.js';
import { Table } from '../parts/table.js';
import { encodePath, fitsPath, folderLink, keyLink, param, query } from '../route.js';
import { clock, t, user, visible } from '../text.js';
import { author } from './author.js';
import { commonFolder } from './store.js';

/** The versions of one request. One change of a folder can have many. */
const VERSIONS_MAX = 100;
const NAMED_MAX = 3;
const LATEST_MAX = 5;

/** As for the API, a final slash makes a folder. @param {string} name */
export const isFolderName = (name) => !name || name.endsWith('/');

/** A name that is too long for its column breaks after a slash. @param {string} name */
export const keyName = (name, charsMax = 200) => html`
  <bdi>
    ${visible(name, charsMax)
      .split(/(?<=\/)/)
      .map(
        (part) => html`
          ${part}
          <wbr />
        `,
      )}
  </bdi>
`;

/** A view of a key or folder. @param {string} name @param {Params} params */
export const viewLink = (name, params) =>
  (isFolderName(name) ? folderLink(name) : keyLink(name)) + (fitsPath(name) ? query(params) : '');

/** The API has these views only for names that fit a path. @param {string} name */
export const viewTabs = (name) =>
  fitsPath(name) &&
  html`
    <nav class="tabs views" aria-label=${t('Views')}>
      ${[
        ['', t('Content')],
        ['history', t('History')],
        ['applied', t('Who has it')],
      ].map(
        ([mode, title]) => html`
          <a href=${viewLink(name, { mode })} aria-current=${param('mode') === mode && 'true'}>
            ${title}
          </a>
        `,
      )}
    </nav>
  `;

export const tooOld = () => html`
  <p class="notice">${t('This agent has an older version, which cannot show this.')}</p>
`;

/** @param {string} name */
export const historyPath = (name, before = '') =>
  `kv/${encodePath(name)}${query({ history: true, values: 'false', limit: VERSIONS_MAX, before })}`;

/** Joins the versions of each index. Null for the answer of an older agent.
 * @param {KeyVersion[] | null} versions */
export function changesOf(versions) {
  if (!versions?.every((it) => it.Index)) return null;
  /** @type {Change[]} */
  const changes = [];
  for (const version of versions) {
    // Only the middle of a burst is dropped before older changes are.
    version.isInBurst =
      !version.Time && versions.some((it) => it.Key === version.Key && it.Index < version.Index);
    if (changes.at(-1)?.Index !== version.Index) changes.push({ ...version, versions: [] });
    changes.at(-1)?.versions.push(version);
  }
  const hasOlder = versions.length === VERSIONS_MAX;
  // The last change may lack keys. The next page begins with it.
  if (hasOlder && changes.length > 1) changes.pop();
  return { changes, hasOlder };
}

/** @param {KeyVersion} version */
function tagOf({ Deleted, Missing, Flags }) {
  if (Deleted || Missing) return Deleted ? t('deleted') : t('value not kept');
  return Number(Flags) > 0 && t('flags {n}', { n: Flags });
}

/** The keys, time, author and reason of changes.
 * @param {string} name @param {(change: Change) => string} href @returns {Column<Change>[]} */
export const changeColumns = (name, href) => [
  {
    title: t('version'),
    cell: (row) => html`
      <a href=${href(row)}>${t('index {n}', { n: String(row.Index) })}</a>
      <div class="quiet">${row.Time && clock(row.Time)}</div>
    `,
  },
  {
    title: t('key'),
    class: 'mono',
    cell: ({ versions }) => [
      versions.slice(0, NAMED_MAX).map(
        (it) => html`
          <div>
            ${keyName(it.Key.slice(name.replace(/[^/]*$/, '').length) || it.Key, 80)}${' '}
            ${
              tagOf(it) &&
              html`
                <span class="tag">${tagOf(it)}</span>
              `
            }
          </div>
        `,
      ),
      versions.length === VERSIONS_MAX
        ? t('and many more')
        : versions.length > NAMED_MAX && t('and {n} more', { n: versions.length - NAMED_MAX }),
    ],
  },
  {
    title: t('author'),
    class: 'wide',
    cell: (row) => (row.Author ? author(row.Author) : t('not kept')),
  },
  {
    title: t('reason'),
    cell: (row) =>
      row.isInBurst ? t('A burst of changes was shortened here.') : user(row.Reason, 512),
  },
];

/** The nearest key or folder that has all keys of a change. @param {Change} change */
function placeOf({ Key, versions }) {
  if (versions.length === 1 && fitsPath(Key)) return Key;
  return versions.length === VERSIONS_MAX ? '' : commonFolder(versions);
}

/** It shows nothing after a refusal: the first page is about other things. */
export function LatestChanges() {
  const known = useRef(/** @type {KeyVersion[]} */ ([]));
  // Only the first request may have to scan the history.
  async function load() {
    const earlier = known.current;
    const after = earlier[0]?.Index ?? 0;
    /** @type {KeyVersion[]} */
    const found = (await get(`${historyPath('')}&stale&after=${after}`)) ?? [];
    const newer = found.filter((it) => it.Index > after);
    return (known.current = [...newer, ...earlier].slice(0, VERSIONS_MAX));
  }
  const [{ data }] = useLive([load], false);
  const rows = changesOf(data)?.changes.slice(0, LATEST_MAX);
  /** @param {Change} row */
  const href = (row) => viewLink(placeOf(row), { mode: 'history', to: row.Index });
  return (
    !!rows?.length &&
    html`
      <h2>${t('Latest key changes')}</h2>
      <${Table}
        rows=${rows}
        columns=${changeColumns('', href)}
        id=${(/** @type {Change} */ row) => row.Index}
      />
      <p><a href=${viewLink('', { mode: 'history' })}>${t('All changes')}</a></p>
    `
  );
}
