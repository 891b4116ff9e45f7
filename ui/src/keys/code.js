// Texts with line numbers and colours: to read, to edit, and as a difference.
import { html, useLayoutEffect, useMemo, useRef } from '../lib.js';
import { t, visible } from '../text.js';
import { hunks } from './diff.js';

/** Beyond these, a text is shown without colours, and then without numbers. */
const COLOURED_CHARS_MAX = 100_000;
const COLOURED_LINE_CHARS_MAX = 2000;
const LINES_MAX = 10_000;
/** The equal lines around a change. */
const CONTEXT = 3;

// What JSON, YAML, TOML, HCL, properties, INI and XML have in common. The groups are in the order
// of KINDS.
const TOKEN =
  /((?:^|\s)(?:#|\/\/).*|^;.*|<!--.*)|("(?:\\.|[^"\\])*"(?=\s*[:=])|^[\s-]*[\w.-]+(?=\s*(?:=|:(?!\/)))|^\[[\w.[\] "-]+\]\s*$|<\/?[\w:-]+)|("(?:\\.|[^"\\])*"|\B'[^']*')|((?<![\w.-])(?:-?\d[\w.]*|true|false|null)\b)/;
const KINDS = ['', 'comment', 'name', 'string', 'literal'];

/** @param {string} line @param {(text: string) => string} show */
const coloured = (line, show) =>
  line.length > COLOURED_LINE_CHARS_MAX
    ? show(line)
    : line.split(TOKEN).map(
        (part, at) =>
          part &&
          (at % 5
            ? html`
                <span class=${KINDS[at % 5]}>${show(part)}</span>
              `
            : show(part)),
      );

/** @param {string} text */
const whole = (text) => visible(text, Infinity);

/** @param {{text: string, show?: (text: string) => string}} props */
const Lines = ({ text, show = whole }) =>
  useMemo(() => {
    const lines = text.split(/\r?\n/);
    if (lines.length > LINES_MAX)
      return html`
        <div class="bare">${show(text)}${'\n'}</div>
      `;
    return lines.map(
      (line) => html`
        <div>${text.length > COLOURED_CHARS_MAX ? show(line) : coloured(line, show)}</div>
      `,
    );
  }, [text]);

/** @param {{text: string}} props */
export const Code = ({ text }) => html`
  <div class="code" dir="ltr"><${Lines} text=${text} /></div>
`;

/** A transparent text area above the coloured lines. Both wrap alike.
 * @param {{text: string, label: string, onText: (text: string) => void, hasFocus?: boolean}} props */
export function Editor({ text, label, onText, hasFocus }) {
  const area = useRef(/** @type {HTMLTextAreaElement | null} */ (null));
  useLayoutEffect(() => {
    if (!hasFocus) return;
    const start = Number(text.startsWith('\uFEFF'));
    area.current?.setSelectionRange(start, start);
    area.current?.focus({ preventScroll: true });
  }, []);
  return html`
    <div class="editor" dir="ltr">
      <div class="code" aria-hidden="true"><${Lines} text=${text} show=${String} /></div>
      <textarea
        ref=${area}
        aria-label=${label}
        value=${text}
        spellcheck=${false}
        autocapitalize="off"
        onInput=${() => onText(area.current?.value ?? '')}
      />
    </div>
  `;
}

/** With `isSplit`, the texts stand side by side.
 * @param {{before: string, after: string, isSplit?: boolean}} props */
export const Difference = ({ before, after, isSplit }) =>
  useMemo(() => {
    const [old, next] = [before, after].map((text) => (text ? text.split('\n') : []));
    const all = hunks(old, next);
    if (!all.length)
      return html`
        <p class="empty">${t('No line changes.')}</p>
      `;
    /** @param {string} tag @param {string[]} lines @param {number} from */
    const show = (tag, lines, from) => [
      lines.slice(0, LINES_MAX).map(
        (line, at) => html`
          <${tag} data-line=${tag === 'ins' && !isSplit ? '' : from + at + 1}>${whole(line)}<//>
        `,
      ),
      lines.length > LINES_MAX &&
        html`
          <${tag}>${t('and {n} more', { n: lines.length - LINES_MAX })}<//>
        `,
    ];
    /** @param {View} left @param {View} right */
    const row = (left, right) =>
      isSplit
        ? [left, right].map(
            (side) => html`
              <div class="code difference">${side}</div>
            `,
          )
        : left;
    // `shift` is how much further down a line is in the new text.
    let [shown, shift] = [0, 0];
    /** @param {number} from @param {number} to */
    const equal = (from, to) => {
      const lines = old.slice(from, to);
      return row(show('div', lines, from), show('div', lines, from + shift));
    };
    return html`
      <div class=${isSplit ? 'sides' : 'code difference'} dir="ltr">
        ${all.map(({ from, to, lines }, at) => {
          const start = Math.max(shown, from - CONTEXT);
          const gap = () => html`
            <div>⋯</div>
          `;
          const above = [start > shown && row(gap(), gap()), equal(start, from)];
          const removed = show('del', old.slice(from, to), from);
          const added = show('ins', lines, from + shift);
          shown = Math.min(to + CONTEXT, all[at + 1]?.from ?? Infinity);
          shift += lines.length - (to - from);
          return [above, isSplit ? row(removed, added) : [removed, added], equal(to, shown)];
        })}
      </div>
    `;
  }, [before, after]);
