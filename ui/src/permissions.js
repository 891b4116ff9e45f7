// What the token may do. Pages ask here instead of sending requests that would be refused. The
// questions themselves need no permission, and those of one rendering share a request.
import { ApiError, get, send, token } from './api.js';
import { signal } from './lib.js';
import { isAway, query, settings } from './route.js';

/** The API's limit for one request. */
const QUESTIONS_MAX = 64;
/** Another datacenter takes one question in each request, and a browser has six connections. */
const QUESTIONS_AWAY_MAX = 4;
/** The oldest answers make room for new ones. */
const ANSWERS_MAX = 2000;
/** A page asks again after this time, so that it notices a changed policy. */
const ANSWER_AGE_MS_MAX = 30_000;

/** @typedef {{isAllowed: boolean, at: number}} Answer */

/** By `keyOf`, the oldest first. */
const answers = signal(/** @type {Map<string, Answer>} */ (new Map()));
/** @type {Map<string, Permission>} The questions that have no answer yet, by `keyOf`. */
const waiting = new Map();
/** @type {string | undefined} A token that may not even ask, such as an expired one, asks only once. */
let refusedSecret;

/** @param {Permission} permission */
const keyOf = ({ Resource, Access, Segment }) =>
  JSON.stringify([token.value, Resource, Access, Segment]);

/** Undefined until the answer has come, which draws the component again.
 * @param {Permission} permission @returns {boolean | undefined} */
export function isAllowed(permission) {
  if (!settings.hasAcl) return true;
  const key = keyOf(permission);
  const answer = answers.value.get(key);
  if (!answer || Date.now() - answer.at > ANSWER_AGE_MS_MAX) {
    if (waiting.size === 0) queueMicrotask(askWaiting);
    waiting.set(key, permission);
  }
  return answer?.isAllowed;
}

async function askWaiting() {
  while (waiting.size > 0) {
    // Nobody needs the answers for a token that has logged out.
    for (const [key, permission] of waiting) if (key !== keyOf(permission)) waiting.delete(key);
    const batch = [...waiting].slice(0, asksAway() ? QUESTIONS_AWAY_MAX : QUESTIONS_MAX);
    if (batch.length === 0) return;
    const { results, isOutage } = await tryToAuthorize(batch.map(([, permission]) => permission));
    const next = new Map(answers.peek());
    for (const [position, [key, permission]] of batch.entries()) {
      const result = results?.[position] ?? next.get(key)?.isAllowed ?? guess(permission, isOutage);
      next.delete(key);
      next.set(key, { isAllowed: result, at: Date.now() });
      waiting.delete(key);
    }
    answers.value = new Map([...next].slice(-ANSWERS_MAX));
  }
}

/** Without an answer, pages offer everything, and the real request shows what is wrong. But during
 * an outage they offer no change, because it would fail for any token.
 * @param {Permission} permission @param {boolean} isOutage */
const guess = ({ Access }, isOutage) => !isOutage || Access === 'read';

/** There are no results if the agent refuses the question, or cannot answer it.
 * @param {Permission[]} permissions @returns {Promise<{results?: boolean[], isOutage: boolean}>} */
async function tryToAuthorize(permissions) {
  const secret = token.peek();
  if (secret === refusedSecret) return { isOutage: false };
  try {
    return { results: await authorize(permissions), isOutage: false };
  } catch (error) {
    const status = error instanceof ApiError ? error.status : 0;
    if (status === 403) refusedSecret = secret;
    return { isOutage: !status || status >= 500 };
  }
}

/** A token may have other permissions in another datacenter. Without a token, asking there would
 * need acl:read. */
const asksAway = () => isAway && !!token.peek();

/** @param {Permission[]} permissions @returns {Promise<boolean[]>} */
export const authorize = (permissions) =>
  asksAway() ? Promise.all(permissions.map(authorizeAway)) : authorizeAtHome(permissions);

/** @param {Permission[]} body @returns {Promise<boolean[]>} */
async function authorizeAtHome(body) {
  /** @type {{data: {Allow: boolean}[]}} */
  const { data } = await send('POST', 'internal/acl/authorize', { body });
  return data.map((decision) => decision.Allow);
}

/** @param {Permission} permission @returns {Promise<boolean>} */
async function authorizeAway(permission) {
  const { Resource: resource, Access: access, Segment: name } = permission;
  if (access === 'write-any') return (await authorizeAtHome([permission]))[0];
  return (await get(`acl/explain${query({ resource, access, name })}`)).Allow;
}

/** @param {AclResource} Resource @returns {Permission} */
export const toRead = (Resource, Segment = '') => ({ Resource, Access: 'read', Segment });

/** @param {AclResource} Resource @returns {Permission} */
export const toWrite = (Resource, Segment = '') => ({ Resource, Access: 'write', Segment });

/** For a button that creates something whose name is not known yet. A rule for all names comes
 * first, because only that can be asked of another datacenter.
 * @param {AclResource} Resource @returns {Permission[]} */
export const toCreate = (Resource, prefix = '') => [
  toWrite(Resource, prefix),
  { Resource, Access: 'write-any', Segment: '' },
];

/** The permissions that whole pages depend on. */
const FOR_PAGES = {
  'operator:read': toRead('operator'),
  'agent:read': toRead('agent', settings.node),
  'acl:read': toRead('acl'),
};

/** Asks early, so that event handlers find the answers too. */
export const loadPagePermissions = () => Object.values(FOR_PAGES).forEach(isAllowed);

/** `may` and `lacks` are not opposites: both are false until the answer has come.
 * @param {keyof typeof FOR_PAGES} name */
export const may = (name) => isAllowed(FOR_PAGES[name]) === true;
/** @param {keyof typeof FOR_PAGES} name */
export const lacks = (name) => isAllowed(FOR_PAGES[name]) === false;

/** The one rule for everything that changes something: the UI is not read-only, and the token has
 * the permission. Of several permissions, one is enough. Undefined until that is known.
 * @param {Permission | Permission[]} permissions @returns {boolean | undefined} */
export function canWrite(permissions) {
  if (settings.isReadOnly) return false;
  const [first, ...others] = [permissions].flat();
  // The first usually decides, which saves the other questions.
  const answer = isAllowed(first);
  if (answer !== false) return answer;
  const rest = others.map(isAllowed);
  if (rest.includes(true)) return true;
  return rest.includes(undefined) ? undefined : false;
}

/** If the URL asks for an editor, it opens before the permission is known, and closes if the token
 * may not write.
 * @param {Permission} permission */
export const opensEditor = (permission) => canWrite(permission) !== false;
