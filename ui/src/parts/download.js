// Files for the user. Names and cells come from other users, and must stay text.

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

/** @template Row @param {string} name @param {Row[]} rows @param {Column<Row>[]} columns */
export function downloadCsv(name, rows, columns) {
  const lines = [
    columns.map((column) => cell(column.title)),
    ...rows.map((row) => columns.map((column) => cell(column.text?.(row) ?? ''))),
  ];
  download(name, 'csv', `\uFEFF${lines.join('\r\n')}\r\n`);
}
