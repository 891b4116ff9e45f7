// Translates the errors that Tribune words in English by templates, such as "took more than {time}".
// They may quote checks and other programs. What is not known stays as it is.
import texts from './texts.js';

/** These values are Tribune's own words too. */
const NESTED = ['reason', 'cause', 'rest'];

/** @param {string} english
 * @param {{value: (text: string) => View, unknown: (text: string) => View}} show
 * @returns {View} */
export function translate(english, show) {
  for (const [template, translation] of Object.entries(texts)) {
    const values = valuesIn(english, template);
    if (!values) continue;
    /** @param {string} name */
    const fill = (name) =>
      NESTED.includes(name) ? translate(values[name], show) : show.value(values[name]);
    return translation.split(/[{}]/).map((part, at) => (at % 2 ? fill(part) : part));
  }
  return english && show.unknown(english);
}

/** Only for a text without values. @param {string} english */
export const translateFixed = (english) =>
  Object.entries(texts).find(([known]) => known === english && !known.includes('{'))?.[1];

/** Each value ends where the words after it first occur, so no text takes long to read. A value
 * named `count` is a number.
 * @param {string} text @param {string} template
 * @returns {Record<string, string> | undefined} Nothing if the text has another form. */
export function valuesIn(text, template) {
  const [start, ...parts] = template.split(/[{}]/);
  if (!text.startsWith(start)) return undefined;
  /** @type {Record<string, string>} */
  const values = {};
  let rest = text.slice(start.length);
  for (let at = 0; at < parts.length; at += 2) {
    const [name, words] = [parts[at], parts[at + 1]];
    const isLast = at + 2 === parts.length;
    const end = isLast ? rest.lastIndexOf(words) : rest.indexOf(words);
    if (end < 0) return undefined;
    values[name] = rest.slice(0, end);
    if (name === 'count' && !/^\d+$/.test(values[name])) return undefined;
    rest = rest.slice(end + words.length);
  }
  return rest === '' ? values : undefined;
}
