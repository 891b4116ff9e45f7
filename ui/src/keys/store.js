// Reads and writes keys. Every write names the version that it replaces, so none is lost.
import { ApiError, isPartial, send } from '../api.js';
import { encodePath, fitsPath, query } from '../route.js';
import { t, visible } from '../text.js';

/** One transaction, within the agent's default limits. */
const CHANGES_MAX = 128;
const TRANSACTION_CHARS_MAX = 400_000;
const PUSH_KEYS_MAX = 10_000;

/** @param {string | null | undefined} base64 */
export const toBytes = (base64) =>
  Uint8Array.from(atob(base64 ?? ''), (sign) => sign.charCodeAt(0));

/** @param {string} text */
export const toBase64 = (text) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));

/** Null if the value is not text. @param {string | null | undefined} base64 */
export function toText(base64) {
  try {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(toBytes(base64));
    return text.includes('\0') ? null : text;
  } catch {
    return null;
  }
}

/** A transaction reads the names that no path can hold.
 * @param {string} Key @param {boolean} isFolder */
export async function readVisible(Key, isFolder) {
  const { data, headers } = fitsPath(Key)
    ? await send('GET', `kv/${encodePath(Key)}${isFolder ? '?recurse' : ''}`)
    : await send('PUT', 'txn?stale', { body: [{ KV: { Verb: 'get-tree', Key } }] });
  /** @type {KeyRow[]} */
  const rows =
    (fitsPath(Key) ? data : data.Results?.map((/** @type {{KV: KeyRow}} */ it) => it.KV)) ?? [];
  return {
    rows: rows.filter((row) => isFolder || row.Key === Key),
    isPartial: isFolder && isPartial(headers),
  };
}

/** @param {string} key @param {boolean} isFolder */
export const read = async (key, isFolder) => (await readVisible(key, isFolder)).rows;

/** Somebody else has changed or created a key. */
export class Conflict extends Error {}

/** @param {string} name */
const conflict = (name) =>
  new Conflict(t('{name} has changed meanwhile, or already exists.', { name: visible(name) }));

/** @throws {Conflict} @param {KeyChange} change */
export async function writeOne(change, reason = '') {
  const { Verb, Key, Index, Value, Flags } = change;
  const path = `kv/${encodePath(Key)}${query({ cas: Index, flags: Flags, reason })}`;
  if (!fitsPath(Key)) return transact([change], reason);
  const { data } = await send(Verb === 'cas' ? 'PUT' : 'DELETE', path, {
    body: new Blob([toBytes(Value)]),
  });
  if (!data) throw conflict(Key);
}

/** @param {KeyChange[]} changes */
async function transact(changes, reason = '') {
  try {
    await send('PUT', `txn${query({ reason })}`, { body: changes.map((KV) => ({ KV })) });
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409)) throw error;
    const [{ OpIndex, What }] = JSON.parse(error.body).Errors;
    const change = changes[OpIndex];
    throw (await isOutdated(change))
      ? conflict(change.Key)
      : new ApiError(error.request, 409, What);
  }
}

/** True if the key no longer has the version that the change replaces. @param {KeyChange} change */
const isOutdated = ({ Key, Index }) =>
  read(Key, false).then(
    ([row]) => (row?.ModifyIndex ?? 0) !== Index,
    () => false,
  );

/** @param {string[]} [keys] */
export const heldNote = (keys) =>
  keys?.length
    ? t('Locks stay as they are: {names}', { names: visible(keys.join(', '), 400) })
    : '';

/** Writes all changes or none. A push takes more than a transaction, but it needs the permission
 * for their whole common folder, and leaves held locks alone. Then this returns a note on them.
 * @param {KeyChange[]} changes @returns {Promise<string | void>} */
export async function writeAll(changes) {
  if (changes.length === 0) return;
  if (changes.length === 1) return writeOne(changes[0]);
  const size = changes.reduce(
    (sum, it) => sum + 3 * it.Key.length + (it.Value?.length ?? 0) + 100,
    0,
  );
  if (changes.length <= CHANGES_MAX && size <= TRANSACTION_CHARS_MAX) return transact(changes);
  if (changes.length > PUSH_KEYS_MAX)
    throw new Error(
      t('This needs more than {n} changes at once. Nothing was changed.', { n: PUSH_KEYS_MAX }),
    );
  const body = changes.map(({ Verb, ...edit }) => ({ ...edit, Delete: Verb === 'delete-cas' }));
  const { data } = await send('PUT', `kv-push/${encodePath(commonFolder(changes))}`, { body });
  return heldNote(data.Held);
}

/** The nearest folder that has all these keys, and fits a path. @param {{Key: string}[]} rows */
export function commonFolder(rows) {
  let folder = rows[0].Key.replace(/[^/]*$/, '');
  while (!fitsPath(folder) || !rows.every((it) => it.Key.startsWith(folder)))
    folder = folder.replace(/[^/]*\/$/, '');
  return folder;
}

/** Deletes any number of keys, in several transactions.
 * @param {KeyChange[]} changes @param {(text: string) => void} progress */
export async function deleteAll(changes, progress) {
  for (let n = 0; n < changes.length; n += CHANGES_MAX) {
    const done = t('{n} of {total} keys are done.', { n, total: changes.length });
    progress(done);
    try {
      const held = await writeAll(changes.slice(n, n + CHANGES_MAX));
      if (held) throw new Error(held);
    } catch (error) {
      if (error instanceof Error) error.message += `\n${done}`;
      throw error;
    }
  }
}
