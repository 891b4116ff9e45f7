// Copy, rename, delete, export and import, of a key or a folder. Each first shows what it changes.
import { get, parseJson, toJson } from '../api.js';
import { html } from '../lib.js';
import { ask } from '../parts/dialog.js';
import { download } from '../parts/download.js';
import { may } from '../permissions.js';
import { folderLink, go, keyLink } from '../route.js';
import { relative, seconds, t, user, visible } from '../text.js';
import { deleteAll, heldNote, read, readVisible, writeAll } from './store.js';

const NAMED_MAX = 12;
const FILE_BYTES_MAX = 256 << 20;

/** @param {string} name */
export const parentOf = (name) => name.replace(/[^/]*\/?$/, '');

/** @param {string} title @param {{Key: string}[]} rows */
const names = (title, rows) =>
  rows.length > 0 &&
  html`
    <p>${title}</p>
    <ul class="mono">
      ${rows.slice(0, NAMED_MAX).map(
        (row) => html`
          <li>${user(row.Key)}</li>
        `,
      )}
      ${
        rows.length > NAMED_MAX &&
        html`
          <li>${t('and {n} more', { n: rows.length - NAMED_MAX })}</li>
        `
      }
    </ul>
  `;

/** @param {string | false} text */
const warning = (text) =>
  text &&
  html`
    <p class="notice warning">${text}</p>
  `;

/** The keys that sessions hold, and the `.lock` of a semaphore next to them, as for a push.
 * @param {KeyRow[]} rows */
function heldKeys(rows) {
  const held = new Set(
    rows.flatMap(({ Key, Session }) => (Session ? [Key, Key.replace(/[^/]*$/, '.lock')] : [])),
  );
  return rows.map((row) => row.Key).filter((key) => held.has(key));
}

/** A rename would take a lock from its holder. @param {string} name @param {KeyRow[]} rows */
async function refuseHeld(name, rows) {
  const held = name.endsWith('.lock')
    ? heldKeys(await read(parentOf(name), true)).filter((key) => key === name)
    : heldKeys(rows);
  if (held.length) throw new Error(heldNote(held));
}

const leftOut = () => warning(t('Keys for which you lack key:read are left out.'));

/** JSON has no names that are not UTF-8, so a change would miss such a key.
 * @param {string} name @param {boolean} isFolder */
async function readToMove(name, isFolder) {
  const found = await readVisible(name, isFolder);
  const lost = found.rows.find((row) => row.Key.includes('\uFFFD'));
  if (lost)
    throw new Error(
      `${visible(lost.Key)}: ${t('The name is not UTF-8. Use the HTTP API for this key.')}`,
    );
  return found;
}

/** @param {KeyRow} row @returns {KeyChange} */
const removal = (row) => ({ Verb: 'delete-cas', Key: row.Key, Index: row.ModifyIndex });

/** How long the values of deleted keys stay readable. @param {KeyRow[]} rows */
async function historyNote(rows) {
  /** @type {{Prefix: string, History: number, Age: string}[] | null} Sorted by prefix. */
  const limits = may('operator:read') ? await get('kv-limits/').catch(() => null) : null;
  if (!limits)
    return t(
      'The history may keep the values, by default for 90 days. Whoever may read the keys can read them.',
    );
  const longest = rows.reduce((most, { Key }) => {
    const limit = limits.findLast((it) => Key.startsWith(it.Prefix));
    return Math.max(most, limit?.History ? seconds(limit.Age) : 0);
  }, 0);
  return longest
    ? t(
        'The values stay readable in the history, and expire {when} at the latest. To remove a secret, use tribune kv purge.',
        { when: relative(longest) },
      )
    : t('These keys have no history, so this cannot be undone.');
}

/** Deletes only the keys that were shown: a folder's in the question, and a key as its page has it.
 * @param {string} name @param {KeyRow} [shown] None for a folder. */
export async function remove(name, shown) {
  const { rows, isPartial } = await readToMove(name, !shown);
  const n = rows.filter((row) => row.Session).length;
  ask({
    title: t('Delete {name}?', { name: visible(name, 80) }),
    body: [
      names(t('{n} key will be deleted:|{n} keys will be deleted:', { n: rows.length }), rows),
      html`
        <p>${await historyNote(rows)}</p>
      `,
      warning(n > 0 && t('{n} lock ends with its key.|{n} locks end with their keys.', { n })),
      isPartial && leftOut(),
    ],
    button: t('Delete'),
    isDangerous: true,
    async run(_, progress) {
      await deleteAll((shown ? [shown] : rows).map(removal), progress);
      go(folderLink(parentOf(name)));
      return t('Done.');
    },
  });
}

/** Never replaces a key. @param {string} name @param {boolean} isFolder @param {boolean} moves */
export async function copy(name, isFolder, moves) {
  const { rows: shown, isPartial } = await readToMove(name, isFolder);
  if (moves) await refuseHeld(name, shown);
  const values = { name: visible(name, 80) };
  ask({
    title: moves ? t('Rename {name}', values) : t('Copy {name}', values),
    body: [
      names(t('{n} key:|{n} keys:', { n: shown.length }), shown),
      isPartial && leftOut(),
      moves &&
        html`
          <p>${t('Programs that read the old name find nothing afterwards.')}</p>
        `,
    ],
    field: { label: t('New name'), value: name },
    button: moves ? t('Rename') : t('Copy'),
    async run(typed) {
      const target = typed
        .trim()
        .replace(/^\/+/, '')
        .replace(/\/?$/, (slash) => (isFolder ? '/' : slash));
      const isInside = isFolder && target.startsWith(name);
      if (isInside && target !== name) throw new Error(t('Cannot move a folder into itself.'));
      const isUnchanged = typed === name.replace(/[\r\n]/g, '');
      if (isUnchanged || ['', '/', name].includes(target))
        throw new Error(t('Choose another name.'));
      const [rows, present] = await Promise.all([read(name, isFolder), read(target, isFolder)]);
      if (moves) await refuseHeld(name, rows);
      const there = new Map(present.map((row) => [row.Key, row]));
      const changes = rows.flatMap((row) => {
        const Key = target + row.Key.slice(name.length);
        const other = there.get(Key);
        // An equal key loses nothing.
        if (
          other &&
          (other.Value !== row.Value ||
            other.Flags !== row.Flags ||
            (isFolder && Key.startsWith(name)))
        ) {
          throw new Error(t('{name} already exists. Nothing was changed.', { name: visible(Key) }));
        }
        /** @type {KeyChange} */
        const put = {
          Verb: 'cas',
          Key,
          Index: other?.ModifyIndex ?? 0,
          Value: row.Value ?? '',
          Flags: row.Flags,
        };
        return moves ? [put, removal(row)] : [put];
      });
      const held = await writeAll(changes);
      go(isFolder ? folderLink(target) : keyLink(target));
      return held || t('Done.');
    },
  });
}

/** In the format of `tribune kv export`. @param {string} prefix */
export async function exportFolder(prefix) {
  const { rows, isPartial } = await readToMove(prefix, true);
  const entries = rows.map((row) => ({ key: row.Key, flags: row.Flags, value: row.Value ?? '' }));
  const run = async () => download(prefix, 'json', `${toJson(entries, '\t')}\n`);
  if (isPartial) ask({ title: t('Export'), body: leftOut(), button: t('Export'), run });
  else run();
}

/** @param {File} file @returns {Promise<Omit<KeyRow, 'ModifyIndex'>[]>} */
async function readExport(file) {
  const refuse = (/** @type {string} */ why) =>
    new Error(t('{name} is not a key export: {why}', { name: visible(file.name), why }));
  if (file.size > FILE_BYTES_MAX) throw refuse('> 256 MiB');
  const content = new Uint8Array(await file.arrayBuffer());
  // PowerShell writes UTF-16.
  const encoding = { 255: 'utf-16le', 254: 'utf-16be' }[content[0]] ?? 'utf-8';
  let entries;
  try {
    entries = parseJson(new TextDecoder(encoding, { fatal: true }).decode(content), '[Ff]lags');
  } catch (error) {
    throw refuse(String(error));
  }
  if (!Array.isArray(entries)) throw refuse(t('it is not a list'));
  const rows = entries.map((entry, at) => {
    const {
      key: Key = entry?.Key,
      value = entry?.Value ?? '',
      flags = entry?.Flags ?? '0',
    } = entry ?? {};
    // It would overwrite the key of the same name here.
    const tenant = Object.entries(entry ?? {}).find(
      ([field, name]) => /^(namespace|partition)$/i.test(field) && name && name !== 'default',
    );
    if (tenant)
      throw new Error(
        t('Entry {n} is in another namespace or partition: {name}', {
          n: at + 1,
          name: visible(String(tenant[1]), 80),
        }),
      );
    try {
      if (
        typeof Key !== 'string' ||
        !Key ||
        typeof (value ?? '') !== 'string' ||
        !/^\d+$/.test(flags) ||
        BigInt(flags) >= 2n ** 64n
      )
        throw new Error();
      // atob also takes spaces and missing padding, and so takes plain words for base64.
      const Value = (value ?? '').replace(/[\r\n]/g, '');
      if (btoa(atob(Value)) !== Value) throw new Error();
      return { Key, Value, Flags: String(BigInt(flags)) };
    } catch {
      throw refuse(
        t('entry {n} needs a key, a value in base64, and flags as a number', { n: at + 1 }),
      );
    }
  });
  const names = new Set();
  const twice = rows.find((row) => names.size === names.add(row.Key).size);
  if (twice) throw refuse(t('it has {name} twice', { name: visible(twice.Key) }));
  return rows;
}

/** Keys that are not in the folder already go below it. @param {string} prefix @param {File} file */
export async function importFolder(prefix, file) {
  const entries = await readExport(file);
  const start = entries.every((row) => row.Key.startsWith(prefix)) ? '' : prefix;
  const present = await read(prefix, true);
  const there = new Map(present.map((row) => [row.Key, row]));
  const wanted = entries.flatMap(({ Key, Value, Flags }) => {
    const name = start ? start + Key.replace(/^\/+/, '') : Key;
    const old = there.get(name);
    /** @type {KeyChange} */
    const change = {
      Verb: 'cas',
      Key: name,
      Index: old?.ModifyIndex ?? 0,
      Value: Value ?? '',
      Flags,
    };
    return old && (old.Value ?? '') === Value && old.Flags === Flags ? [] : [change];
  });
  const held = new Set(heldKeys(present));
  const changes = wanted.filter((it) => !held.has(it.Key));
  const [added, replaced] = [changes.filter((it) => !it.Index), changes.filter((it) => it.Index)];
  ask({
    title: t('Import {name}?', { name: visible(file.name, 80) }),
    body: [
      names(t('New: {n}', { n: added.length }), added),
      names(t('Replaced: {n}', { n: replaced.length }), replaced),
      html`
        <p>${t('Unchanged: {n}. No key is deleted.', { n: entries.length - wanted.length })}</p>
      `,
      warning(heldNote(wanted.map((it) => it.Key).filter((key) => held.has(key)))),
    ],
    button: t('Import'),
    isDangerous: replaced.length > 0,
    run: () => writeAll(changes).then((held) => held || t('Done.')),
  });
}
