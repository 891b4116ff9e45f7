// Draws who calls whom. Callers are on the left of what they call.
import { html } from '../lib.js';
import { here } from '../route.js';
import { number, t, visible } from '../text.js';

const [WIDTH, HEIGHT, COLUMN, ROW, MARGIN] = [150, 36, 350, 84, 30];
const NAME_CHARS_MAX = 16;

/** @param {MeshPair} pair */
const statusOf = ({ Action, Denied, Errors, Requests }) =>
  Action === 'deny' ? 'critical' : Errors + Denied ? 'warning' : Requests ? 'passing' : 'idle';

/** The column of each service is its longest chain of callers, without the calls that close a circle.
 * @param {MeshPair[]} pairs */
function columnsOf(pairs) {
  /** @type {Map<string, number>} */
  const columns = new Map();
  /** @param {string} name @returns {number} */
  const find = (name) => {
    if (!columns.has(name)) {
      columns.set(name, -1);
      const callers = pairs.filter((it) => it.Destination === name);
      columns.set(name, Math.max(-1, ...callers.map((it) => find(it.Source))) + 1);
    }
    return columns.get(name) ?? 0;
  };
  for (const { Destination } of pairs) find(Destination);
  return columns;
}

/** @param {MeshPair} pair @param {number[]} from @param {number[]} to */
function arrow(pair, [left, y1], [x2, y2]) {
  const x1 = left + WIDTH;
  const label = [
    pair.Requests && t('{n}/min', { n: number(pair.Requests) }),
    pair.Errors && t('{n} failed', { n: number(pair.Errors) }),
    pair.Denied && t('{n} denied', { n: number(pair.Denied) }),
  ];
  // A call that goes back bends around the boxes.
  const bend = x2 < x1 ? ROW / 2 : 0;
  return html`
    <g class="call ${statusOf(pair)}">
      <path d="M${x1} ${y1}C${x1 + 80} ${y1 + bend} ${x2 - 80} ${y2 + bend} ${x2} ${y2}" />
      <polygon points="${x2},${y2} ${x2 - 10},${y2 - 5} ${x2 - 10},${y2 + 5}" />
      <text x=${(x1 + x2) / 2} y=${(y1 + y2) / 2 + bend}>${label.filter(Boolean).join(', ')}</text>
    </g>
  `;
}

/** @param {{pairs: MeshPair[]}} props */
export function Graph({ pairs }) {
  /** @type {number[]} */
  const counts = [];
  const places = new Map(
    [...columnsOf(pairs)].sort().map(([name, column]) => {
      counts[column] = (counts[column] ?? 0) + 1;
      // Every second column is lower, so that a call that skips it passes between its boxes.
      return [
        name,
        [MARGIN + column * COLUMN, MARGIN + (counts[column] - 1 + (column % 2) * 0.6) * ROW],
      ];
    }),
  );
  const end = (/** @type {number} */ axis) =>
    Math.max(...[...places.values()].map((it) => it[axis])) + MARGIN;
  return html`
    <div class="graph">
      <svg
        width=${end(0) + WIDTH}
        height=${end(1) + MARGIN}
        role="group"
        aria-label=${t('Who calls whom')}
      >
        ${pairs.map((it) => arrow(it, places.get(it.Source) ?? [], places.get(it.Destination) ?? []))}
        ${[...places].map(
          ([name, [x, y]]) => html`
            <a href=${here({ search: name })}>
              <title>${visible(name)}</title>
              <rect x=${x} y=${y - HEIGHT / 2} width=${WIDTH} height=${HEIGHT} rx="6" />
              <text x=${x + WIDTH / 2} y=${y}>${visible(name, NAME_CHARS_MAX)}</text>
            </a>
          `,
        )}
      </svg>
    </div>
  `;
}
