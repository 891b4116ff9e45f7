// The search box: services, instances, nodes, keys and sessions, also by what people paste.
import { send } from './api.js';
import { html, useEffect, useRef, useState } from './lib.js';
import { failure } from './parts/basics.js';
import { checkedState, withCoverage } from './parts/checked.js';
import { may } from './permissions.js';
import {
  checkLink,
  decode,
  go,
  instanceLink,
  keyLink,
  link,
  nodeLink,
  query,
  serviceLink,
  settings,
} from './route.js';
import { t, user } from './text.js';

const TYPING_MS = 120;
const EACH_MAX = 5;

/** @typedef {{kind: string, name: string, href: string, note?: string, status?: View}} Found */

/** The name in a URL, a DNS name or the id of a check. @param {string} pasted */
function nameIn(pasted) {
  const text = pasted.replace(/^service:/, '');
  const key = text.match(/\/v1\/kv\/([^?]*)/)?.[1];
  const host = text.replace(/^[a-z]+:\/\/([^/?]*).*/, '$1');
  const [, rest] = host.match(/^(.+)\.(?:service|node)\./) ?? [];
  const isDns = rest && host.includes(`.${settings.domain}`);
  return key ? decode(key) : isDns ? rest.replace(/^_(.*)\._.*|.*\./, '$1') : host;
}

/** @param {string} typed @param {AbortSignal} [signal]
 * @returns {Promise<{found: Found[], error?: unknown}>} */
async function find(typed, signal) {
  const get = async (/** @type {string} */ path) => (await send('GET', path, { signal })).data;
  const whole = typed.trim().replace(/^["'`]|["'`,;]+$/g, '');
  const name = nameIn(whole) || whole;
  /** @template Row @param {'services' | 'nodes' | 'instances' | 'checks' | 'keys'} kind
   * @param {(row: Row) => Found} show */
  const list = async (kind, show, search = name) => {
    const fold = kind === 'services';
    /** @type {Page<any>} */
    const page = await get(`list/${kind}${query({ search, fold, limit: EACH_MAX, stale: 1 })}`);
    const rows =
      kind === 'keys' ? page.Rows : await withCoverage(kind, page.Rows, { search, fold });
    const more = {
      kind: '',
      name: t('All {n} matches', { n: page.Total }),
      href: link(kind === 'keys' ? 'kv/' : kind, { search }),
    };
    return [
      ...rows.map(show),
      ...(page.Total > EACH_MAX && !['instances', 'checks'].includes(kind) ? [more] : []),
    ];
  };
  const isUuid = /^[\da-f]{8}(-[\da-f]{4}){4}[\da-f]{8}$/i.test(name);
  const results = await Promise.allSettled([
    list('services', (/** @type {Service} */ it) => ({
      kind: t('service'),
      name: it.Name,
      href: serviceLink(it.Name),
      status: checkedState(it),
    })),
    list(
      'nodes',
      (/** @type {CatalogNode} */ it) => ({
        kind: t('node'),
        name: it.Name,
        href: nodeLink(it.Name),
        note: it.Address,
        status: checkedState(it),
      }),
      name.replace(/^([\d.]+):\d+$/, '$1'),
    ),
    list(
      'keys',
      (/** @type {ListedKey} */ it) => ({
        kind: t('key'),
        name: it.Key,
        href: keyLink(it.Key),
      }),
      whole.includes('/v1/kv/') ? name : whole,
    ),
    list('instances', (/** @type {Instance} */ it) => ({
      kind: t('instance'),
      name: it.ID,
      href: instanceLink(it),
      note: `${it.Node} ${it.Address}`,
      status: checkedState(it),
    })),
    list(
      'checks',
      (/** @type {Check} */ it) => ({
        kind: t('check'),
        name: it.CheckID,
        href: checkLink(it),
        note: it.Output,
        status: checkedState(it),
      }),
      whole,
    ),
    isUuid && may('acl:read') && settings.hasAcl
      ? get(`acl/token/${name}?stale`).then(
          (/** @type {AclRow} */ it) => [
            { kind: t('token'), name, href: link(`acls/tokens/${name}`), note: it.Description },
          ],
          // The API answers 403 for an accessor that no token has.
          (error) => (error.status === 403 ? [] : Promise.reject(error)),
        )
      : [],
    isUuid
      ? get(`session/info/${name}?stale`).then((/** @type {Session[]} */ all) =>
          all.map((it) => ({
            kind: t('session'),
            name: it.ID,
            href: nodeLink(it.Node),
            note: it.Node,
          })),
        )
      : [],
  ]);
  /** @type {Found[]} */
  const found = results.flatMap((it) => (it.status === 'fulfilled' ? it.value : []));
  const isExact = (/** @type {Found} */ it) => it.name === name || !!it.note?.endsWith(` ${name}`);
  found.sort((one, other) => Number(isExact(other)) - Number(isExact(one)));
  return { found, error: results.find((it) => it.status === 'rejected')?.reason };
}

export function Search() {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const [typed, setTyped] = useState('');
  const [result, setResult] = useState(
    /** @type {{found: Found[], error?: unknown, typed?: string}} */ ({ found: [] }),
  );
  const [chosen, setChosen] = useState(0);
  useEffect(
    () =>
      addEventListener('keydown', (event) => {
        const isTyping =
          event.target instanceof Element && event.target.closest('input,textarea,select,dialog');
        if (event.key === '/' && !isTyping) {
          event.preventDefault();
          input.current?.focus();
        }
      }),
    [],
  );
  useEffect(() => {
    const control = new AbortController();
    const timer = setTimeout(async () => {
      const next = typed.trim() ? { ...(await find(typed, control.signal)), typed } : { found: [] };
      if (!control.signal.aborted) {
        setResult(next);
        setChosen(0);
      }
    }, TYPING_MS);
    return () => {
      control.abort();
      clearTimeout(timer);
    };
  }, [typed]);
  useEffect(
    () => document.getElementById(`found-${chosen}`)?.scrollIntoView({ block: 'nearest' }),
    [chosen],
  );
  /** @param {Found | undefined} found */
  function open(found) {
    if (!found) return;
    document.querySelector('main')?.focus();
    go(found.href);
  }
  /** @param {KeyboardEvent} event */
  async function onKeyDown(event) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const { length } = result.found;
    const text = input.current?.value ?? '';
    if (step && length) {
      event.preventDefault();
      setChosen((chosen + step + length) % length);
    } else if (event.key === 'Escape') {
      document.querySelector('main')?.focus();
    } else if (event.key === 'Enter' && !event.isComposing && text.trim()) {
      open(result.typed === text ? result.found[chosen] : (await find(text)).found[0]);
    }
  }
  const isOpen = Boolean(typed && result.typed);
  return html`
    <div class="finder" role="search">
      <input
        ref=${input}
        role="combobox"
        value=${typed}
        autocomplete="off"
        spellcheck=${false}
        aria-label=${t('Search services, nodes, keys')}
        placeholder=${t('Find anything')}
        aria-expanded=${isOpen}
        aria-controls="found"
        aria-keyshortcuts="/"
        aria-activedescendant=${isOpen && result.found.length ? `found-${chosen}` : undefined}
        onInput=${() => setTyped(input.current?.value ?? '')}
        onKeyDown=${onKeyDown}
        onBlur=${() => document.hasFocus() && setTyped('')}
      />
      <kbd aria-hidden="true">/</kbd>
      <div
        class="found"
        hidden=${!isOpen}
        onMouseDown=${(/** @type {Event} */ event) => event.preventDefault()}
      >
        <div id="found" role="listbox" aria-label=${t('Search')}>
          ${result.found.map(
            (it, at) => html`
              <div
                id="found-${at}"
                role="option"
                aria-selected=${at === chosen}
                onClick=${() => open(it)}
              >
                <span class="quiet">${it.kind}</span>
                <span>
                  ${user(it.name, 80)}${' '}
                  <span class="quiet">${user(it.note ?? '', 60)}</span>
                </span>
                ${it.status}
              </div>
            `,
          )}
        </div>
        ${
          failure(result.error) ??
          (!result.found.length &&
            html`
              <p class="empty" role="status">${t('Nothing matches.')}</p>
            `)
        }
      </div>
    </div>
  `;
}
