// The small parts that all pages share.
import { ApiError, token } from '../api.js';
import { html, useEffect, useState } from '../lib.js';
import { canWrite } from '../permissions.js';
import { isAway, link, nodeLink, settings, shownDatacenter } from '../route.js';
import { clock, rich, t, user, visible } from '../text.js';

/** A state is a shape and a word, never a colour alone. @param {string} status */
export function state(status, word = '') {
  /** @type {Record<string, string>} */
  const words = { passing: t('passing'), warning: t('warning'), critical: t('critical') };
  const isKnown = Object.hasOwn(words, status);
  return html`
    <span class="state ${isKnown ? status : 'warning'}">
      ${word || (isKnown ? words[status] : user(status, 20))}
    </span>
  `;
}

/** A state that is neither good nor bad. @param {string} word */
export const neutral = (word) => html`
  <span class="state neutral">${word}</span>
`;

/** @param {{title: string, note?: View, isCode?: boolean, children?: View}} props */
export function Head({ title, note, isCode, children }) {
  useEffect(() => {
    document.title = `${visible(title, 80)} · ${isAway ? `${shownDatacenter} · ` : ''}Tribune`;
  }, [title]);
  return html`
    <div class="head">
      <h1 class=${isCode && 'mono'}>${user(title)}</h1>
      ${
        note &&
        html`
          <span class="quiet">${note}</span>
        `
      }
      <div class="actions">${children}</div>
    </div>
  `;
}

/** A button that writes. It exists only for a token that has the `permission`, or one of them.
 * @param {{permission: Permission | Permission[], onClick: () => void, children: View}} props */
export const Write = ({ permission, ...props }) =>
  canWrite(permission) &&
  html`
    <button type="button" ...${props} />
  `;

/** An error with its request and the answer. @param {unknown} error */
export function failure(error) {
  if (!(error instanceof Error)) return null;
  const { request, status } = error instanceof ApiError ? error : { request: '', status: 0 };
  return html`
    <div class="notice critical" role="alert">
      <p class="output">${user(error.message, 2000)}</p>
      ${
        request &&
        html`
          <p class="mono quiet">${user(request, 300)}${' '}→${' '}${status || t('no answer')}</p>
        `
      }
      ${status === 403 && loginHint()}
    </div>
  `;
}

/** The error of a request, unless the frame says already that the agent is gone.
 * @param {Loaded<unknown>} loaded */
export const refusal = ({ error }) => error?.status !== 0 && failure(error);

export const loginLink = () =>
  location.pathname.endsWith('/login')
    ? link('login')
    : link('login', { next: location.pathname + location.search });

export const loginHint = () =>
  settings.hasAcl &&
  html`
    <p>
      <a href=${loginLink()}>
        ${token.value ? t('Log in with another token') : t('Log in to see more')}
      </a>
    </p>
  `;

/** @param {string} right */
export const needs = (right) => html`
  <div class="notice">
    <p>
      ${rich('This needs permission {right}.', {
        right: html`
          <code>${right}</code>
        `,
      })}
    </p>
    ${loginHint()}
  </div>
`;

/** @param {string} name */
export const nodeAnchor = (name) => html`
  <a href=${nodeLink(name)}>${user(name)}</a>
`;

/** @param {string} name */
export const bold = (name) => html`
  <b>${user(name)}</b>
`;

/** A line of details, unless there is no text. @param {string | false | undefined} text */
export const note = (text) =>
  text &&
  html`
    <span class="note quiet">${user(text, 600)}</span>
  `;

/** A string in a filter, where even an escaped quote would end it. @param {string} text */
export const filterString = (text) =>
  `"${JSON.stringify(text).slice(1, -1).replaceAll('"', 'x22')}"`;

/** Each tag leads to the services that have it. @param {string[]} tags */
export const tagList = (tags) =>
  tags.slice(0, 16).map((tag) => {
    const href = link('services', { filter: `Service.Tags contains ${filterString(tag)}` });
    return (
      tag.trim() &&
      html`
        <a class="tag" href=${href}>${user(tag, 40)}</a>
      `
    );
  });

/** @param {[string, View][]} pairs Those without a value are left out. */
export const facts = (pairs) => html`
  <dl>
    ${pairs.map(
      ([name, value]) =>
        value &&
        html`
          <div>
            <dt>${user(name)}</dt>
            <dd>${value}</dd>
          </div>
        `,
    )}
  </dl>
`;

/** @param {{CheckID: string}} check */
export const isMaintenance = (check) => /^_(node|service)_maintenance/.test(check.CheckID);

/** What a failing check means, in one line. @param {Check} check */
export function meaning(check) {
  if (check.CheckID === 'serfHealth') return t('its agent does not answer');
  if (check.CheckID.startsWith('_service_drain:')) return t('drained');
  const output = user(check.Output);
  if (isMaintenance(check)) return [t('in maintenance'), check.Output && ': ', output];
  return [user(check.Name, 80), ': ', check.Output ? output : t('no output yet')];
}

/** @param {Check} check */
export const since = (check) =>
  [
    check.Since > 0 && t('since {time}', { time: clock(check.Since * 1000) }),
    check.Flapping && t('flapping'),
  ]
    .filter(Boolean)
    .join(', ');

/** A command or a secret, with a button. @param {{text: string}} props */
export function Copy({ text }) {
  const [copied, setCopied] = useState('');
  /** Pages without HTTPS have no `navigator.clipboard`. @param {Event} event */
  function copy({ currentTarget }) {
    const code = /** @type {Element} */ (currentTarget).previousElementSibling;
    if (code) getSelection()?.selectAllChildren(code);
    if (document.execCommand('copy')) setCopied(text);
  }
  return html`
    <div class="copy">
      <code>${user(text, 2000)}</code>
      <button type="button" onClick=${copy}>${copied === text ? t('Copied') : t('Copy')}</button>
    </div>
  `;
}

/** The link of `dashboard_url_templates`. @param {string} kind @param {string} name */
export function dashboard(kind, name) {
  const fill = (/** @type {string} */ _, /** @type {string} */ field) =>
    encodeURIComponent(
      field === 'Datacenter' ? shownDatacenter : field.endsWith('.Name') ? name : '',
    );
  const address = settings.dashboards[kind]?.replace(/{{\s*([\w.]+)\s*}}/g, fill);
  return (
    /^(https?:)?\//i.test(address) &&
    html`
      <a class="button" href=${address} target="_blank" rel="noreferrer">${t('Open dashboard')}</a>
    `
  );
}
