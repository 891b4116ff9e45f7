// Tables, and the controls of lists. Their state is in the address.
import { html, useEffect, useLayoutEffect, useRef } from '../lib.js';
import { go, here, param } from '../route.js';
import { number, t } from '../text.js';
import { Copy, needs, neutral, state } from './basics.js';
import { pendingState } from './pending.js';

export const PAGE_ROWS = 50;
const TYPING_MS = 150;

/** The parameters of a list's page. */
export const offset = () => (/^\d{1,9}$/.test(param('offset')) ? Number(param('offset')) : 0);
export const selection = () => ({
  search: param('search'),
  status: param('status'),
  filter: param('filter'),
  offset: offset() || null,
});

/** A row that moves would lose the focus. */
export function useKeptFocus() {
  const focused = document.activeElement;
  useLayoutEffect(() => {
    if (document.activeElement === document.body && focused instanceof HTMLElement) {
      focused.focus({ preventScroll: true });
    }
  });
}

/** @template Row
 * @param {{rows?: Row[], columns: Column<Row>[], id: (row: Row) => string, empty?: View}} props */
export function Table({ rows, columns, id, empty }) {
  useKeptFocus();
  if (!rows) return null;
  if (!rows.length)
    return html`
      <div class="empty">${empty ?? t('Nothing matches.')}</div>
    `;
  return html`
    <table>
      <thead>
        <tr>
          ${columns.map(
            (it) => html`
              <th scope="col" class=${it.class}>${it.title}</th>
            `,
          )}
        </tr>
      </thead>
      <tbody>
        ${rows.map(
          (row) => html`
            <tr key=${id(row)}>
              ${columns.map(
                (it) => html`
                  <td class=${it.class} data-title=${it.title}>${it.cell(row)}</td>
                `,
              )}
            </tr>
          `,
        )}
      </tbody>
    </table>
  `;
}

/** A list that access control has emptied must not claim that there is nothing.
 * @param {Loaded<unknown>} loaded @param {string} right That which a row needs. @param {View} empty */
export const unlessHidden = ({ isPartial }, right, empty) =>
  isPartial ? [t('There is nothing here that you may read.'), needs(right)] : empty;

/** For a list without rows: how to add one, unless a search has hidden them.
 * @param {string} text @param {string} command */
export function howToAdd(text, command) {
  if (param('search') || offset()) return t('Nothing matches.');
  return html`
    <p>${text}</p>
    <${Copy} text=${command} />
  `;
}

/** @param {number} total @param {number} shown */
export function pager(total, shown) {
  const from = offset();
  if (!from && shown >= total) return null;
  const before = Math.max(0, Math.min(from, total) - PAGE_ROWS);
  return html`
    <nav class="pager" aria-label=${t('Pages')}>
      <span class="quiet">
        ${shown > 0 && t('{from} to {to} of {total}', { from: from + 1, to: from + shown, total })}
      </span>
      ${
        from > 0 &&
        html`
          <a class="button" href=${here({ offset: before || null })}>${t('Previous')}</a>
        `
      }
      ${
        from + shown < total &&
        html`
          <a class="button" href=${here({ offset: from + shown })}>${t('Next')}</a>
        `
      }
    </nav>
  `;
}

/** A field for a parameter of the address. It applies while typing, or else on Enter.
 * @param {{name: string, label: string, hint?: string, onEnter?: boolean, keepsPage?: boolean}} props */
export function Field({ name, label, hint, onEnter, keepsPage }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const timer = useRef(0);
  const value = param(name);
  useLayoutEffect(() => {
    if (input.current) input.current.value = value;
  }, [value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const apply = () =>
    go(here({ [name]: input.current?.value, offset: keepsPage && param('offset') }), true);
  function onInput() {
    clearTimeout(timer.current);
    if (!onEnter || !input.current?.value) timer.current = window.setTimeout(apply, TYPING_MS);
  }
  return html`
    <input
      ref=${input}
      type="search"
      name=${name}
      aria-label=${label}
      spellcheck=${false}
      placeholder=${hint ? `${label}: ${hint}` : label}
      onInput=${onInput}
      onKeyDown=${(/** @type {KeyboardEvent} */ event) => event.key === 'Enter' && apply()}
    />
  `;
}

/** @param {Counts} counts */
export const sum = (counts) => counts.Passing + counts.Warning + counts.Critical;

/** Links that select rows by their state. The API's "passing" includes rows without checks.
 * @param {Counts} counts @param {number} pending The rows whose checks have not run yet, which are
 *   not in `counts`. Their tab is left out while it is empty, unless it is the current one. */
export function statusTabs(counts, pending) {
  /** @type {[string, View, number][]} */
  const all = [
    ['', t('all'), sum(counts) + pending],
    ['critical', state('critical'), counts.Critical],
    ['warning', state('warning'), counts.Warning],
    ['pending', pendingState(), pending],
    ['passing', neutral(t('not failing')), counts.Passing],
  ];
  const hasPendingTab = pending > 0 || param('status') === 'pending';
  const shown = all.filter(([status]) => status !== 'pending' || hasPendingTab);
  return html`
    <nav class="tabs" aria-label=${t('health')}>
      ${shown.map(
        ([status, title, count]) => html`
          <a
            href=${here({ status, offset: null })}
            aria-current=${param('status') === status && 'true'}
          >
            ${title}${' '}${number(count)}
          </a>
        `,
      )}
    </nav>
  `;
}

/** @param {Counts} counts @param {number} unchecked Those of the passing that have no check.
 * @param {number} pending Those of the critical whose check has not run yet. */
export const share = ({ Passing, Warning, Critical }, unchecked = 0, pending = 0) => html`
  <span class="share" aria-hidden="true">
    ${Object.entries({
      Passing: Passing - unchecked,
      Neutral: unchecked + pending,
      Warning,
      Critical: Critical - pending,
    }).map(
      ([name, count]) =>
        count > 0 &&
        html`
          <i class=${name.toLowerCase()} style=${{ flexGrow: count }} />
        `,
    )}
  </span>
`;

/** One page of rows that are all in the browser.
 * @template Row @param {Row[] | undefined} all @param {Column<Row>[]} columns @param {(row: Row) => string} id
 * @param {View} [empty] */
export function paged(all, columns, id, empty) {
  const rows = all?.slice(offset(), offset() + PAGE_ROWS);
  return html`
    <${Table} rows=${rows} columns=${columns} id=${id} empty=${empty} />
    ${all && rows && pager(all.length, rows.length)}
  `;
}
