// The switcher between datacenters, and what the frame says about another one.
import { send } from '../api.js';
import { html, signal, useEffect, useRef } from '../lib.js';
import { useLive } from '../live.js';
import {
  home,
  isAway,
  link,
  linkIn,
  param,
  query,
  route,
  settings,
  shownDatacenter,
} from '../route.js';
import { t, user } from '../text.js';
import { Head, note } from './basics.js';

/** The agent's own first. Empty until the agent has answered. */
export const datacenters = signal(/** @type {string[]} */ ([]));

/** A service or a key may be in another datacenter too. A node or a token usually is not.
 * @param {string} datacenter */
function samePageIn(datacenter) {
  const { section } = route.value;
  if (!['services', 'kv'].includes(section)) return linkIn(datacenter, section);
  const path = location.pathname.slice(settings.base.length).replace(/^[^/]*\//, '');
  const names = { name: param('name'), key: param('key'), prefix: param('prefix') };
  return linkIn(datacenter, path) + query(names);
}

export function Switcher() {
  const menu = useRef(/** @type {HTMLDetailsElement | null} */ (null));
  const load = async () => (await send('GET', 'catalog/datacenters', { secret: '' })).data;
  /** @type {Loaded<string[]>[]} */
  const [{ data = [] }] = useLive([load], false);
  // The order of the agent follows the round-trip times, which change.
  const names = [home, ...data.filter((it) => it !== home).sort()];
  useEffect(() => {
    if (data.length) datacenters.value = names;
  }, [data.length, names.join()]);
  if (names.length < 2 && !isAway)
    return html`
      <span class="quiet">${user(home)}</span>
    `;
  const close = () => menu.current?.removeAttribute('open');
  /** @param {KeyboardEvent} event */
  function onKeyDown({ key }) {
    if (key !== 'Escape') return;
    close();
    menu.current?.querySelector('summary')?.focus();
  }
  return html`
    <details
      ref=${menu}
      class="switcher ${isAway ? 'away' : ''}"
      onKeyDown=${onKeyDown}
      onFocusOut=${(/** @type {{relatedTarget: Node}} */ { relatedTarget }) => menu.current?.contains(relatedTarget) || close()}
    >
      <summary class="button" aria-label=${t('Datacenter: {name}', { name: shownDatacenter })}>
        ${user(shownDatacenter)}
      </summary>
      <nav
        class="found"
        aria-label=${t('Datacenters')}
        onClick=${close}
        onMouseDown=${(/** @type {Event} */ event) => event.preventDefault()}
      >
        ${names.map(
          (name) => html`
            <a key=${name} href=${samePageIn(name)} aria-current=${name === shownDatacenter}>
              ${user(name)}${' '}
              <span class="quiet">${name === home && t('this agent')}</span>
            </a>
          `,
        )}
      </nav>
    </details>
  `;
}

/** Starts a page of another datacenter once that has answered. Otherwise the requests of the page
 * would hold all connections of the browser, and the switcher would have to wait for them.
 * @param {{children: View}} props */
export function Away({ children }) {
  /** @type {Loaded<string>[]} */
  const [{ data, error }] = useLive(['status/leader'], false);
  const values = { name: shownDatacenter };
  const isSilent = !!error && error.status >= 500;
  const isUnknown = datacenters.value.length > 0 && !datacenters.value.includes(shownDatacenter);
  const hasAnswered = data !== undefined || (!!error?.status && !isSilent);
  const problem = isUnknown
    ? t('This agent knows no datacenter named {name}.', values)
    : isSilent
      ? t('The datacenter {name} does not answer.', values)
      : data === '' && t('{name} has no leader. The data may be old, and changes fail.', values);
  const isShown = hasAnswered && !isUnknown;
  return html`
    ${
      !isShown &&
      html`
        <${Head} title=${shownDatacenter} />
      `
    }
    ${
      problem &&
      html`
        <p class="notice critical" role="alert">
          ${user(problem)}${' '}
          <a href=${isUnknown ? linkIn(home, 'datacenters') : link('datacenters')}>
            ${t('Show all datacenters')}
          </a>
          ${note(!hasAnswered && !isUnknown && error?.message)}
        </p>
      `
    }
    ${isShown ? children : !problem && note(t('Waiting for {name}…', values))}
  `;
}
