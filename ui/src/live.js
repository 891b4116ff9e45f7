// Keeps the data of a page current. Its first request waits for changes, or follows them in the
// feed. The others are repeated now and then. A hidden tab sends nothing.
import { ApiError, isPartial, send, token } from './api.js';
import { openFeed } from './feed.js';
import { signal, useEffect, useState } from './lib.js';

/** The shortest time between two requests for the same data, and for the other data. */
const PACE_MS = 2000;
const OTHERS_PACE_MS = 4000;
/** A refused request would be refused again, and each refusal is logged and counted. */
const REFUSED_PACE_MS = 30_000;
/** The age of the data is known at least this often. */
const WAIT = '5s';
/** A browser has six connections to an agent. With more visible tabs than this, none waits. */
const WAITING_TABS_MAX = 4;
const TAB_SILENCE_MS_MAX = 15_000;

/** @typedef {object} LiveOptions
 * @property {string} [topic] That of the feed, if the first path is about one key or service.
 * @property {number} [paceMs] Replaces the usual time between two requests. */

export const hasLeader = signal(true);
export const isPaused = signal(false);
/** When the data of the page was current, and why it is not any more. */
export const freshness = signal(/** @type {{at: number, error?: ApiError}} */ ({ at: 0 }));
const isVisible = signal(!document.hidden);
const isCrowded = signal(false);
const generation = signal(0);

/** Loads everything again, after a write. */
export const refresh = () => {
  generation.value++;
};

const channel = new BroadcastChannel('tabs');
const tabId = Math.random();
/** @type {Map<number, number>} When each other visible tab was last heard. */
const tabs = new Map();
const announce = (isNew = false) =>
  channel.postMessage({ tabId, isNew, isHidden: document.hidden });

function countTabs() {
  for (const [id, at] of tabs) if (Date.now() - at > TAB_SILENCE_MS_MAX) tabs.delete(id);
  isCrowded.value = tabs.size >= WAITING_TABS_MAX;
}

channel.onmessage = (/** @type {MessageEvent} */ { data }) => {
  tabs.set(data.tabId, data.isHidden ? 0 : Date.now());
  if (data.isNew) announce();
  countTabs();
};
announce(true);
setInterval(() => {
  announce();
  countTabs();
}, TAB_SILENCE_MS_MAX / 3);
document.addEventListener('visibilitychange', () => {
  isVisible.value = !document.hidden;
  announce(true);
});

/** Repeats one request until `ends`.
 * @param {string | ((ends: AbortSignal) => Promise<unknown>)} source @param {boolean} isFirst
 * @param {AbortSignal} ends @param {(change: Loaded<unknown>) => void} update
 * @param {LiveOptions} options */
async function follow(source, isFirst, ends, update, { topic, paceMs }) {
  let more = '';
  /** @type {(() => Promise<boolean>) | undefined} */
  let changed;
  for (let round = 0; !ends.aborted && (round === 0 || !isPaused.peek()); round++) {
    const began = Date.now();
    let pace = paceMs ?? (isFirst ? PACE_MS : OTHERS_PACE_MS);
    try {
      const { data, headers } =
        typeof source === 'string'
          ? await send('GET', `${source}${source.includes('?') ? '&' : '?'}stale${more}`, {
              signal: ends,
            })
          : { data: await source(ends), headers: new Headers() };
      if (ends.aborted) return;
      const index = isFirst && !isCrowded.peek() && headers.get('x-consul-index');
      if (index && topic && !isPaused.peek()) changed ??= openFeed(topic, index, ends);
      more =
        (String(source).startsWith('list/') ? '&cached' : '') +
        (index && !topic ? `&index=${index}&wait=${WAIT}` : '');
      update({ data, error: undefined, at: Date.now(), isPartial: isPartial(headers) });
      if (isFirst)
        freshness.value = { at: Date.now() - Number(headers.get('x-consul-lastcontact')) };
    } catch (error) {
      if (ends.aborted) return;
      if (!(error instanceof ApiError)) throw error;
      more = '';
      if (error.status === 403) pace = REFUSED_PACE_MS;
      // An outage keeps the old data. A refusal does not.
      const isOutage = !error.status || error.status === 429 || error.status >= 500;
      update(isOutage ? { error } : { error, data: undefined });
      if (isFirst) freshness.value = { at: isOutage ? freshness.peek().at : 0, error };
    }
    const pause = pace - (Date.now() - began);
    await new Promise((done) => setTimeout(done, pause));
    if (!(await changed?.())) changed = undefined;
  }
}

/** The data of some paths of the API, in their order. While a path changes, its old data stays.
 * @param {(string | false | ((ends: AbortSignal) => Promise<unknown>))[]} sources
 * @param {boolean} mayWait False for a part of the page other than the main one.
 * @param {LiveOptions} options
 * @returns {Loaded<any>[]} */
export function useLive(sources, mayWait = true, options = {}) {
  const [all, setAll] = useState(/** @type {(Loaded<unknown> & {path: string})[]} */ ([]));
  const states = [token, generation, isVisible, isPaused, isCrowded].map((it) => it.value);
  useEffect(() => {
    const control = new AbortController();
    sources.forEach((source, at) => {
      // A tab that opens in the background loads when it is shown.
      if (!source || !isVisible.peek()) return;
      follow(
        source,
        mayWait && at === 0,
        control.signal,
        (change) =>
          setAll((old) => {
            // Only the data of the same path outlasts an error.
            const kept = old[at]?.path === String(source) ? old[at] : { path: String(source) };
            return Object.assign([...old], { [at]: { ...kept, ...change } });
          }),
        options,
      );
    });
    return () => control.abort();
  }, [sources.join('\n'), ...states]);
  return sources.map((source, at) => (source && all[at]) || {});
}
