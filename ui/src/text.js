// Texts in the reader's language. The English text is the key of its translation.
import { html } from './lib.js';

export const isChinese = (localStorage.getItem('language') ?? navigator.language).startsWith('zh');
const locale = isChinese ? 'zh-CN' : 'en';
document.documentElement.lang = locale;
/** @type {Record<string, string>} */
const translations = isChinese ? (await import('./zh/index.js')).default : {};

export function switchLanguage() {
  localStorage.setItem('language', isChinese ? 'en' : 'zh');
  location.reload();
}

/** @param {number} value */
export const number = (value) => value.toLocaleString(locale);

/** Cuts a text of users, and shows the characters that would hide or reorder others.
 * @param {string} text */
export function visible(text, charsMax = 200) {
  const cut = text.length > charsMax ? `${text.slice(0, charsMax)}…` : text;
  return cut.replace(
    /(?![\t\n]|\r\n)[\p{Cc}\p{Bidi_Control}\u200B\uFEFF]/gu,
    (sign) => `⟨U+${sign.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')}⟩`,
  );
}

/** A table keeps shorter words whole, even if a long name in another column wants the room. */
const LONG_WORD = /\S{11}/;

/** A text of users. Its direction does not affect its neighbours. @param {string} text */
export function user(text, charsMax = 200) {
  const shown = visible(text, charsMax);
  return html`
    <bdi class=${LONG_WORD.test(shown) ? 'long' : undefined}>${shown}</bdi>
  `;
}

/** The parts of a text with `{name}` filled in. "one|many" is chosen by `n`.
 * @param {string} english @param {Record<string, View>} values */
export function rich(english, values = {}) {
  const [one, many = one] = english.split('|');
  const parts = (translations[many] ?? (values.n === 1 ? one : many)).split(/[{}]/);
  return parts.map((part, at) => {
    const value = at % 2 ? values[part] : part;
    return typeof value === 'number' ? number(value) : value;
  });
}

/** @param {string} english @param {Record<string, string | number>} values */
export const t = (english, values = {}) => rich(english, values).join('');

/** The seconds of a Go duration. */
export function seconds(duration = '') {
  /** @type {Record<string, number>} */
  const units = { h: 3600, m: 60, s: 1, ms: 1e-3, µs: 1e-6, ns: 1e-9 };
  const parts = [...duration.matchAll(/([\d.]+)([a-zµ]+)/g)];
  return parts.reduce((sum, [, value, unit]) => sum + Number(value) * units[unit], 0);
}

/** "3 minutes ago" or "in 5 seconds". @param {number} fromNow In seconds. */
export function relative(fromNow) {
  /** @type {[Intl.RelativeTimeFormatUnit, number][]} */
  const units = [
    ['day', 86400],
    ['hour', 3600],
    ['minute', 60],
  ];
  const [unit, size] = units.find((it) => Math.abs(fromNow) >= 2 * it[1]) ?? ['second', 1];
  return new Intl.RelativeTimeFormat(locale, { numeric: 'auto' }).format(
    Math.round(fromNow / size),
    unit,
  );
}

/** "0.4 ms", "12 sec" or "3 hr". @param {number} ms */
export function duration(ms) {
  /** @type {[string, number][]} */
  const units = [
    ['hour', 3_600_000],
    ['minute', 60_000],
    ['second', 1000],
  ];
  const [unit, size] = units.find((it) => ms >= it[1]) ?? ['millisecond', 1];
  const maximumFractionDigits = ms < 10 * size ? 1 : 0;
  return (ms / size).toLocaleString(locale, { style: 'unit', unit, maximumFractionDigits });
}

/** A time of day, with the date unless it is today. @param {string | number} time */
export function clock(time) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return date.toLocaleString(locale, {
    dateStyle: isToday ? undefined : 'medium',
    timeStyle: 'medium',
    hourCycle: 'h23',
  });
}

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(3, Math.floor(Math.log2(count || 1) / 10));
  return `${Number((count / 1024 ** power).toFixed(1))} ${['B', 'KiB', 'MiB', 'GiB'][power]}`;
}

/** The release of an agent. Its gossip tag has the version of Consul whose API it serves, the
 * commit if that is known, and the release since 0.5.
 * @param {Member | undefined} member */
export function release(member) {
  const [api, ...own] = member?.Tags.build?.split(':') ?? [];
  if (own.pop() !== 'tribune') return member?.Tags.build;
  return ['Tribune', ...own.reverse(), `(API ${api})`].join(' ');
}
