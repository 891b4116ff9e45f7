// Logging in with a token or by single sign-on, and logging out.
import { get, send, setToken, token } from '../api.js';
import { html, signal, useEffect, useState } from '../lib.js';
import { MANUAL } from '../manual.js';
import { Head, failure, loginLink } from '../parts/basics.js';
import { say } from '../parts/dialog.js';
import { Help } from '../parts/help.js';
import { authorize, toRead } from '../permissions.js';
import { arrival, go, link, param, route, settings } from '../route.js';
import { t, user } from '../text.js';

/** During an outage, the pages say more than the login would, so they do not wait for long. */
const PROBE_MS_MAX = 2000;

/** The key in `sessionStorage` that says that the visitor has chosen to go without a token. */
const SKIPPED_KEY = 'login-skipped';

const error = signal(/** @type {unknown} */ (null));
const report = (/** @type {unknown} */ failed) => {
  error.value = failed;
};

/** The page that the login stands in for, or that has led to it. Only a page of this UI. */
function nextPage() {
  if (route.value.section !== 'login') return location.pathname + location.search;
  return param('next').startsWith(link('')) ? param('next') : link('');
}

/** @param {string} method */
async function beginSignOn(method) {
  // Ties the provider's answer to this tab.
  const login = {
    AuthMethod: method,
    ClientNonce: crypto.getRandomValues(new Uint32Array(4)).join('-'),
  };
  const body = { ...login, RedirectURI: `${location.origin}${settings.base}oidc/callback` };
  const { data } = await send('POST', 'acl/oidc/auth-url', { body, secret: '' });
  sessionStorage.setItem('sign-on', JSON.stringify({ login, next: nextPage() }));
  if (/^https?:/.test(data.AuthURL)) location.assign(data.AuthURL);
}

/** Ends a single sign-on, if the provider has sent the browser here. */
export async function finishSignOn() {
  const { datacenter, params } = arrival;
  if (datacenter !== 'oidc') return;
  const begun = JSON.parse(sessionStorage.getItem('sign-on') ?? 'null');
  sessionStorage.removeItem('sign-on');
  try {
    const refused = params.get('error_description') ?? params.get('error');
    if (refused || !begun)
      throw new Error(refused ?? t('This login did not begin in this tab. Try again.'));
    const body = { ...begun.login, State: params.get('state'), Code: params.get('code') };
    const { data } = await send('POST', 'acl/oidc/callback', { body, secret: '' });
    setToken(data.SecretID);
    sessionStorage.setItem('signed-on', data.SecretID);
    go(begun.next, true);
  } catch (failed) {
    report(failed);
    go(link('login'), true);
  }
}

/** True if a visitor without a token would see anything. Nobody is refused these requests. */
async function canReadAnonymously() {
  /** @type {AclResource[]} */
  const resources = ['service', 'node', 'key', 'query', 'agent', 'operator', 'acl'];
  const permissions = await authorize(resources.map((resource) => toRead(resource)));
  if (permissions.includes(true)) return true;
  // A policy may grant only some names. Services are listed only with their nodes.
  /** @type {Page<unknown>[]} */
  const lists = await Promise.all(
    ['nodes', 'keys'].map((list) => get(`list/${list}?limit=0&stale`)),
  );
  return lists.some((list) => list.Total > 0);
}

/** Shows the login in place of any page that would be empty for lack of a token.
 * @param {{children: View}} props */
export function LoginFirst({ children }) {
  const mayNeedLogin = settings.hasAcl && !token.value && !sessionStorage.getItem(SKIPPED_KEY);
  const [isNeeded, setNeeded] = useState(mayNeedLogin ? undefined : false);
  useEffect(() => {
    if (!mayNeedLogin) return;
    const tooLate = new Promise((done) => setTimeout(() => done(true), PROBE_MS_MAX));
    Promise.race([canReadAnonymously(), tooLate]).then(
      (canRead) => setNeeded(!canRead),
      () => setNeeded(false),
    );
  }, []);
  function skip() {
    sessionStorage.setItem(SKIPPED_KEY, 'true');
    setNeeded(false);
  }
  if (isNeeded === false || route.value.section === 'login') return children;
  return (
    isNeeded &&
    html`
      <${LoginPage} onSkip=${skip} />
    `
  );
}

/** @param {{onSkip?: () => void}} props */
export function LoginPage({ onSkip }) {
  const [methods, setMethods] = useState(/** @type {SignOnMethod[]} */ ([]));
  useEffect(() => {
    if (settings.hasAcl)
      send('GET', 'acl/oidc/methods', { secret: '' }).then(({ data }) => setMethods(data), report);
    document.querySelector('main input')?.closest('input')?.focus();
    return () => report(null);
  }, []);
  /** @param {SubmitEvent} event */
  async function submit(event) {
    event.preventDefault();
    const secret = String(
      new FormData(/** @type {HTMLFormElement} */ (event.target)).get('secret'),
    ).trim();
    if (!/^[ -~]+$/.test(secret)) return report(new Error(t('A token must be ASCII.')));
    await send('GET', 'acl/token/self?stale', { secret }).then(() => {
      go(nextPage(), true);
      setToken(secret);
    }, report);
  }
  return html`
    <${Head} title=${t('Log in')} />
    <form class="narrow" onSubmit=${submit}>
      ${failure(error.value)}
      <label>
        ${t('Token secret')}
        <input name="secret" type="password" required autocomplete="current-password" />
      </label>
      <p class="quiet">${t('It stays in this tab, until you close it or log out.')}</p>
      <div class="actions">
        <button class="main">${t('Log in')}</button>
        ${methods.map(
          ({ Name, DisplayName }) => html`
            <button type="button" onClick=${() => beginSignOn(Name).catch(report)}>
              ${t('Log in with {name}', { name: DisplayName || Name })}
            </button>
          `,
        )}
        ${
          onSkip &&
          html`
            <button type="button" class="plain" onClick=${onSkip}>
              ${t('Continue without a token')}
            </button>
          `
        }
      </div>
      <${Help} label=${t('How to get a token')} page=${MANUAL.access} />
    </form>
  `;
}

export function Account() {
  const [own, setOwn] = useState(/** @type {AclRow} */ ({}));
  useEffect(() => {
    if (token.value) get('acl/token/self?stale').then(setOwn, () => {});
  }, []);
  async function logOut() {
    const secret = token.value;
    // Only the token of a single sign-on in this tab has no other use.
    const isOwn = sessionStorage.getItem('signed-on') === secret;
    setToken('');
    if (isOwn) await send('POST', 'acl/logout', { secret }).catch((failed) => say(failed.message));
  }
  if (!token.value)
    return (
      route.value.section !== 'login' &&
      html`
        <a class="button" href=${loginLink()}>${t('Log in')}</a>
      `
    );
  return html`
    <span class="quiet name">${user(own.Description || own.AccessorID || '', 24)}</span>
    <button class="plain" onClick=${logOut}>${t('Log out')}</button>
  `;
}
