// The address holds the state of a page. The paths match Consul's UI.
import { signal } from './lib.js';

/** @type {Settings} */
export const settings = JSON.parse(
  document.querySelector('[name=tribune-settings]')?.getAttribute('content') ?? '{}',
);

/** @param {string} part */
export function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function read() {
  const parts = location.pathname.slice(settings.base.length).split('/').map(decode);
  const [datacenter, section = '', ...rest] = parts;
  return { datacenter, section, rest, params: new URLSearchParams(location.search) };
}

// Secrets leave the address before anything else runs.
export const arrival = read();
if (arrival.datacenter === 'oidc') {
  history.replaceState(null, '', settings.base);
} else if (arrival.params.has('token')) {
  const params = { ...Object.fromEntries(arrival.params), token: null };
  history.replaceState(null, '', location.pathname + query(params));
}

/** The agent's datacenter. */
export const home = settings.datacenter;

/** Empty if the address has something else in that place. @param {string} address */
function datacenterOf(address) {
  const [first] = new URL(address, location.href).pathname.slice(settings.base.length).split('/');
  return /^[\w-]*$/.test(first) ? first.toLowerCase() || home : '';
}

/** Only a page load changes it, so the data of two datacenters cannot mix. */
export const shownDatacenter = datacenterOf(location.href) || home;
export const isAway = shownDatacenter !== home;

export const route = signal(read());

/** @param {string} name */
export const param = (name) => route.value.params.get(name) ?? '';

/** @param {Params} params Empty values are left out. */
export function query(params) {
  const pairs = Object.entries(params).filter(([, value]) => value || value === 0);
  const text = String(new URLSearchParams(pairs.map(([name, value]) => [name, String(value)])));
  return text && `?${text}`;
}

/** True if a name arrives unchanged as part of a path. @param {string} name */
export const fitsPath = (name) =>
  !/(^|\/)\.\.?(\/|$)|^\/|\/\/|^ | $|[\p{C}\u{FFFD}]|[^\S ]/u.test(name);

/** @param {string} name */
export const encodePath = (name) => name.split('/').map(encodeURIComponent).join('/');

/** A name goes into the path if it can. @param {string} path @param {string} name */
export const named = (path, name, /** @type {Params} */ params = {}) =>
  fitsPath(name)
    ? `${path}/${encodeURIComponent(name)}${query(params)}`
    : `${path}/${query({ name, ...params })}`;

/** @param {string} datacenter */
export const linkIn = (datacenter, path = '') =>
  `${settings.base}${encodeURIComponent(datacenter)}/${path}`;

/** @param {string} path */
export const link = (path, /** @type {Params} */ params = {}) =>
  linkIn(shownDatacenter, path) + query(params);

/** @param {string} name */
export const serviceLink = (name, /** @type {Params} */ params = {}) =>
  named(link('services'), name, params);

/** @param {Instance} row */
export const instanceLink = (row) => serviceLink(row.Service, { node: row.Node, id: row.ID });

/** @param {string} name */
export const nodeLink = (name) => named(link('nodes'), name);

/** The instance or the node of a check. @param {Check} row */
export const checkLink = (row) =>
  row.ServiceID
    ? serviceLink(row.ServiceName, { node: row.Node, id: row.ServiceID })
    : nodeLink(row.Node);

/** @param {string} prefix */
export const folderLink = (prefix) =>
  fitsPath(prefix) ? link(`kv/${encodePath(prefix)}`) : link('kv/', { prefix });

/** @param {string} key */
export const keyLink = (key) =>
  fitsPath(`${key}/edit`) ? link(`kv/${encodePath(key)}/edit`) : link('kv/', { key });

/** This page with some other parameters. @param {Params} changes */
export const here = (changes) =>
  location.pathname + query({ ...Object.fromEntries(route.value.params), ...changes });

/** @param {string} address */
export function go(address, replaces = false) {
  if (datacenterOf(address) !== shownDatacenter)
    return location[replaces ? 'replace' : 'assign'](address);
  history[replaces ? 'replaceState' : 'pushState'](null, '', address);
  route.value = read();
}

addEventListener('popstate', () => {
  route.value = read();
});
addEventListener('click', (event) => {
  const anchor = event.target instanceof Element && event.target.closest('a');
  if (!anchor || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  // The properties of a link in a drawing are not strings.
  const href = anchor.getAttribute('href');
  if (href?.startsWith(settings.base) && !anchor.getAttribute('target')) {
    event.preventDefault();
    go(new URL(href, location.href).href);
  }
});
