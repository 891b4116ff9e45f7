// One HTTP rule of an intention, as a text and as a form. A change replaces single fields, so those
// that the form does not know stay as they are.
import { html } from '../lib.js';
import { note } from '../parts/basics.js';
import { t } from '../text.js';

const METHODS = ['GET', 'HEAD', 'POST', 'PUT', 'PATCH', 'DELETE', 'OPTIONS', 'CONNECT', 'TRACE'];

/** @typedef {Record<string, string>} Words The words for some names of the API. */

/** @returns {Words} */
const pathTests = () => ({
  PathPrefix: t('starts with'),
  PathExact: t('equals'),
  PathRegex: t('matches the regex'),
});

/** @returns {Words} */
const headerTests = () => ({
  Exact: t('equals'),
  Prefix: t('starts with'),
  Suffix: t('ends with'),
  Contains: t('contains'),
  Regex: t('matches the regex'),
  Present: t('is present'),
});

/** The test that a condition has, if any. @param {object} condition @param {Words} tests */
const testOf = (condition, tests) => Object.keys(tests).find((test) => test in condition) ?? '';

/** A copy without some fields. @template {object} Fields @param {Fields} fields @param {string[]} names */
export const without = (fields, ...names) =>
  /** @type {Fields} */ (
    Object.fromEntries(Object.entries(fields).filter(([name]) => !names.includes(name)))
  );

/** @param {HeaderRule} header */
function headerText(header) {
  const test = testOf(header, headerTests());
  const value = test !== 'Present' && JSON.stringify(header[test]);
  const words = [header.Name, headerTests()[test], value, header.IgnoreCase && t('(ignore case)')];
  const condition = words.filter(Boolean).join(' ');
  return header.Invert ? t('not: {condition}', { condition }) : condition;
}

/** @param {IntentionRule} rule */
export function conditionText({ HTTP = {}, JWT }) {
  const test = testOf(HTTP, pathTests());
  const parts = [
    HTTP.Methods?.join(', '),
    test && `${t('path')} ${pathTests()[test]} ${HTTP[test]}`,
    ...(HTTP.Header ?? []).map(headerText),
    JWT && t('needs a JWT'),
  ];
  return parts.filter(Boolean).join(' · ');
}

/** @param {string} label @param {Words} options @param {string} value @param {(value: string) => void} onValue */
const select = (label, options, value, onValue) => html`
  <label>
    ${label}
    <select
      value=${value}
      onChange=${(/** @type {{target: HTMLSelectElement}} */ { target }) => onValue(target.value)}
    >
      ${Object.entries(options).map(
        ([name, word]) => html`
          <option value=${name}>${word}</option>
        `,
      )}
    </select>
  </label>
`;

/** It must be filled in: the servers take an empty test for none, which would widen the rule.
 * @param {string} label @param {unknown} value @param {(value: string) => void} onValue */
const input = (label, value, onValue) => html`
  <label class="grows">
    ${label}
    <input
      class="mono"
      required
      spellcheck=${false}
      autocapitalize="off"
      value=${value}
      onInput=${(/** @type {{target: HTMLInputElement}} */ { target }) => onValue(target.value)}
    />
  </label>
`;

/** @param {string} label @param {boolean | undefined} isOn @param {(isOn: boolean) => void} onValue */
const checkbox = (label, isOn, onValue) => html`
  <label class="choice">
    <input type="checkbox" checked=${!!isOn} onChange=${() => onValue(!isOn)} />
    ${label}
  </label>
`;

/** @param {{header: HeaderRule, onHeader: (header: HeaderRule) => void, onRemove: () => void}} props */
function HeaderFields({ header, onHeader, onRemove }) {
  const test = testOf(header, headerTests());
  const hasValue = test !== 'Present';
  /** @param {string} name */
  const setter = (name) => (/** @type {unknown} */ value) => onHeader({ ...header, [name]: value });
  /** @param {string} next */
  function setTest(next) {
    const value = hasValue ? (header[test] ?? '') : '';
    onHeader({ ...without(header, test), [next]: next === 'Present' || value });
  }
  return html`
    <div class="fields">
      ${input(t('Header'), header.Name, setter('Name'))}
      ${select(t('Test'), headerTests(), test, setTest)}
      ${hasValue && input(t('Value'), header[test], setter(test))}
      <div class="actions">
        ${checkbox(t('ignore case'), header.IgnoreCase, setter('IgnoreCase'))}
        ${checkbox(t('invert'), header.Invert, setter('Invert'))}
        <button type="button" onClick=${onRemove}>${t('Remove header')}</button>
      </div>
    </div>
  `;
}

/** @param {{rule: IntentionRule, onRule: (rule: IntentionRule) => void}} props */
export function RuleFields({ rule, onRule }) {
  const http = rule.HTTP ?? {};
  const { Methods: methods = [], Header: headers = [] } = http;
  const test = testOf(http, pathTests());
  const set = (/** @type {HttpRule} */ changes) =>
    onRule({ ...rule, HTTP: { ...http, ...changes } });
  /** @param {string} next */
  const setTest = (next) =>
    onRule({
      ...rule,
      HTTP: { ...without(http, test), ...(next && { [next]: http[test] ?? '/' }) },
    });
  const actions = { allow: t('Allow'), deny: t('Deny') };
  return html`
    <div class="fields">
      ${select(t('Action'), actions, rule.Action, (Action) => onRule({ ...rule, Action }))}
      ${select(t('If the path'), { '': t('is any path'), ...pathTests() }, test, setTest)}
      ${test && input(t('Path'), http[test], (path) => set({ [test]: path }))}
    </div>
    <div class="methods" role="group" aria-label=${t('Methods')}>
      <span>${t('Methods')}</span>
      ${METHODS.map((method) =>
        checkbox(method, methods.includes(method), (isOn) =>
          set({ Methods: isOn ? [...methods, method] : methods.filter((it) => it !== method) }),
        ),
      )}
    </div>
    ${headers.map(
      (header, at) => html`
        <${HeaderFields}
          header=${header}
          onHeader=${(/** @type {HeaderRule} */ next) => set({ Header: headers.with(at, next) })}
          onRemove=${() => set({ Header: headers.toSpliced(at, 1) })}
        />
      `,
    )}
    <button type="button" onClick=${() => set({ Header: [...headers, { Name: '', Exact: '' }] })}>
      ${t('Add header')}
    </button>
    ${note(!!rule.JWT && t('This rule also needs a JWT. Saving keeps that.'))}
  `;
}
