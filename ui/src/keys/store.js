// Reads and writes keys. Every write names the version that it replaces, so none is lost.
import { ApiError, isPartial, send } from '../api.js';
import { encodePath, fitsPath, query } from '../route.js';
import { t, visible } from '../text.js';

/** One transaction, within the agent's default limits. */
const CHANGES_MAX = 64;
const TRANSACTION_CHARS_MAX = 400_000;

/** @param {string | null | undefined} base64 */
export const toBytes = (base64) =>
  Uint8Array.from(atob(base64 ?? ''), (sign) => sign.charCodeAt(0));

/** @param {string} text */
export const toBase64 = (text) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));

/** Null if the value is no text. @param {string | null | undefined} base64 */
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
  new Conflict(t('{name} has changed meanwhile, or exists already.', { name: visible(name) }));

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
    throw What.includes('stale')
      ? conflict(changes[OpIndex].Key)
      : new ApiError(error.request, 409, What);
  }
}

/** Writes groups of changes in order. A group is one transaction, unless it is too large for one.
 * @param {KeyChange[][]} groups @param {(text: string) => void} progress */
export async function write(groups, progress) {
  const size = (/** @type {KeyChange[]} */ group) =>
    group.reduce((sum, it) => sum + 3 * it.Key.length + (it.Value?.length ?? 0) + 100, 0);
  for (let done = 0; done < groups.length;) {
    const batch = [...groups[done]];
    let end = done + 1;
    while (
      end < groups.length &&
      batch.length + groups[end].length <= CHANGES_MAX &&
      size(batch) + size(groups[end]) <= TRANSACTION_CHARS_MAX
    )
      batch.push(...groups[end++]);
    try {
      if (size(batch) <= TRANSACTION_CHARS_MAX) await transact(batch);
      else for (const change of batch) await writeOne(change);
    } catch (error) {
      if (error instanceof Error)
        error.message += `\n${t('{n} of {total} keys are done.', { n: done, total: groups.length })}`;
      throw error;
    }
    done = end;
    progress(t('{n} of {total} keys are done.', { n: done, total: groups.length }));
  }
}
