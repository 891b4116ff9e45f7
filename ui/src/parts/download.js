// Files for the user. Names and cells come from other users, and must stay text.
import { get } from '../api.js';
import { query } from '../route.js';

/** @param {string} name @param {string} ending @param {BlobPart} content */
export function download(name, ending, content) {
  const stem = name
    .replace(/[^\p{L}\p{N}_]+/gu, '-')
    .slice(0, 80)
    .replace(/^-|-$/g, '');
  const href = URL.createObjectURL(new Blob([content], { type: 'application/octet-stream' }));
  Object.assign(document.createElement('a'), {
    href,
    download: `${stem || 'keys'}.${ending}`,
  }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** A spreadsheet would run a cell that begins like a formula. @param {string | number} value */
const cell = (value) =>
  `"${String(value)
    .replace(/^(?=\s*[-=+@\t\r＝＋－＠])/, "'")
    .replaceAll('"', '""')}"`;

/** All pages of a list.
 * @template Row @param {string} list @param {Params} params @param {Column<Row>[]} columns */
export async function downloadCsv(list, params, columns) {
  const lines = [columns.map((it) => cell(it.title))];
  for (let total = 1; lines.length <= total;) {
    /** @type {Page<Row>} */
    const page = await get(
      `list/${list}${query({ ...params, offset: lines.length - 1, limit: 1000, stale: 1 })}`,
    );
    lines.push(...page.Rows.map((row) => columns.map((it) => cell(it.text?.(row) ?? ''))));
    total = page.Rows.length ? page.Total : 0;
  }
  download(list, 'csv', `\uFEFF${lines.join('\r\n')}\r\n`);
}
