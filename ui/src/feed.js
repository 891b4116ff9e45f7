// Tells a page when its data changes. `EventSource` cannot send a header, so this uses `fetch`.
import { inDatacenter, requestHeaders, token } from './api.js';
import { settings } from './route.js';

/** The agent sends a bookmark every five seconds. */
const SILENCE_MS_MAX = 6000;

/** Follows a topic after an index. The result waits for the next events, or for a silence.
 * It returns false once the stream has ended, or if there is none.
 * @param {string} topic @param {string} index @param {AbortSignal} ends
 * @returns {() => Promise<boolean>} */
export function openFeed(topic, index, ends) {
  const query = new URLSearchParams({ topic, from: index, values: 'hash', stale: '' });
  const reader = fetch(settings.api + inDatacenter(`feed?${query}`), {
    headers: requestHeaders(token.peek()),
    cache: 'no-store',
    signal: ends,
  }).then((answer) => (answer.ok ? answer.body?.getReader() : undefined));
  const read = () =>
    reader.then(async (it) => (await it?.read())?.done === false).catch(() => false);
  let next = read();
  return async () => {
    const silence = new Promise((done) => setTimeout(done, SILENCE_MS_MAX));
    const isOpen = await Promise.race([next, silence]);
    if (isOpen) next = read();
    return isOpen !== false;
  };
}
