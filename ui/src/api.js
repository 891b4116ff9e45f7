// Requests to the agent's public API. The token travels only in a header.
import { exactJson, parseExact } from './json.js';
import { signal } from './lib.js';
import { isAway, settings, shownDatacenter } from './route.js';
import { t } from './text.js';

/** Longer than the agent waits for a leader or for another agent. */
const ANSWER_MS_MAX = 20_000;

/** The routes that are the same whichever datacenter is shown: logins, and all datacenters. */
const AT_HOME =
  /^(acl\/(oidc\/|logout|token\/self)|(catalog|operator)\/datacenter|status\/connection|internal\/acl\/)/;
/** The routes that ignore `dc`. They would read or change the agent's own datacenter. */
const ONLY_AT_HOME =
  /^(agent\/(?!why\/)|node\/|load-balancers\/|operator\/certificates|list\/known-services)/;

/** The routes whose flags are strings here, and those whose data is edited and written back. */
const OF_KEYS = /^(kv|txn)/;
const OF_ENTRIES = /^(dry-run\/)?config/;

export const token = signal(sessionStorage.getItem('token') ?? '');

/** Drafts of keys end with the token too. @param {string} secret */
export function setToken(secret) {
  if (secret) sessionStorage.setItem('token', secret);
  else sessionStorage.clear();
  token.value = secret;
}

export class ApiError extends Error {
  /** @param {string} request @param {number} status 0 without an answer. @param {string} body */
  constructor(request, status, body, reason = '') {
    super(reason ? `${body}\n${reason}` : body);
    this.body = body;
    this.request = request;
    this.status = status;
  }
}

/** Flags have 64 bits. @param {string} text */
export const parseJson = (text, field = 'Flags') =>
  JSON.parse(text.replace(new RegExp(`("${field}"\\s*:\\s*)(\\d+)`, 'g'), '$1"$2"'));

/** Only for keys: it takes every member named `flags` for a number. @param {unknown} value */
export const toJson = (value, indent = '') =>
  JSON.stringify(value, null, indent).replace(/("[Ff]lags": ?)"(\d+)"/g, '$1$2');

/** The path for the shown datacenter. @param {string} path */
export const inDatacenter = (path) =>
  isAway && !AT_HOME.test(path)
    ? `${path}${path.includes('?') ? '&' : '?'}dc=${shownDatacenter}`
    : path;

/** The first keeps a refusal out of the diagnosis, because the user sees it here.
 * @param {string} secret */
export const requestHeaders = (secret) => ({
  'X-Tribune-Interactive': '1',
  ...(secret && { 'X-Consul-Token': secret }),
});

/** The data is null for an absent key.
 * @param {string} method @param {string} path
 * @param {{body?: unknown, signal?: AbortSignal, secret?: string}} options
 * @returns {Promise<{data: any, headers: Headers}>} */
export async function send(method, path, { body, signal: ends, secret = token.value } = {}) {
  const request = `${method} /v1/${inDatacenter(path)}`;
  if (isAway && ONLY_AT_HOME.test(path)) throw new ApiError(request, 400, onlyAtHome());
  let answer, text;
  try {
    answer = await fetch(settings.api + inDatacenter(path), {
      method,
      body: body === undefined || body instanceof Blob ? body : toBody(path, body),
      headers: requestHeaders(secret),
      // With a cache, a browser lets equal requests of several tabs wait for each other.
      cache: 'no-store',
      signal: AbortSignal.any([AbortSignal.timeout(ANSWER_MS_MAX), ...(ends ? [ends] : [])]),
    });
    text = await answer.text();
  } catch {
    throw new ApiError(request, 0, t('The agent does not answer.'));
  }
  const { ok, status, headers } = answer;
  if (ok || (status === 404 && !text)) {
    const isJson = text && headers.get('content-type')?.includes('json');
    const parse = OF_KEYS.test(path) ? parseJson : OF_ENTRIES.test(path) ? parseExact : JSON.parse;
    return { data: isJson ? parse(text) : null, headers };
  }
  throw new ApiError(request, status, text, headers.get('x-tribune-acl-reason') ?? '');
}

export const onlyAtHome = () =>
  t(
    'For load balancers, maintenance, drain and deregistration, open the UI of an agent in {name}.',
    { name: shownDatacenter },
  );

/** @param {string} path @param {unknown} body */
const toBody = (path, body) => (OF_KEYS.test(path) ? toJson(body) : exactJson(body));

/** @param {string} path */
export const get = async (path) => (await send('GET', path)).data;

/** True if access control may have left rows out. Without a token, the agent does not say.
 * @param {Headers} headers */
export const isPartial = (headers) =>
  headers.has('x-consul-results-filtered-by-acls') ||
  (!token.value && headers.get('x-consul-default-acl-policy') === 'deny');
