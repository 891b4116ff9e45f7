// Compares and merges texts by lines.

/** Above this many pairs of lines, everything between the equal start and end is one change. */
const PAIRS_MAX = 4_000_000;

/** The changes that make `after` of `before`, by their longest common subsequence.
 * @param {string[]} before @param {string[]} after @returns {Hunk[]} */
export function hunks(before, after) {
  let start = 0,
    end = 0;
  const shorter = Math.min(before.length, after.length);
  while (start < shorter && before[start] === after[start]) start++;
  while (end < shorter - start && before.at(-1 - end) === after.at(-1 - end)) end++;
  const [old, next] = [before, after].map((lines) => lines.slice(start, lines.length - end));
  const width = next.length + 1;
  if (old.length * next.length > PAIRS_MAX)
    return [{ from: start, to: start + old.length, lines: next }];
  const common = new Uint16Array((old.length + 1) * width);
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) {
      const at = i * width + j;
      common[at] =
        old[i] === next[j]
          ? common[at + width + 1] + 1
          : Math.max(common[at + width], common[at + 1]);
    }
  }
  /** @type {Hunk[]} */
  const all = [];
  for (let i = 0, j = 0; i < old.length || j < next.length;) {
    if (old[i] === next[j]) {
      i++;
      j++;
      continue;
    }
    if (all.at(-1)?.to !== start + i) all.push({ from: start + i, to: start + i, lines: [] });
    const hunk = all[all.length - 1];
    const removes =
      j === next.length ||
      (i < old.length && common[(i + 1) * width + j] >= common[i * width + j + 1]);
    if (removes) hunk.to = start + ++i;
    else hunk.lines.push(next[j++]);
  }
  return all;
}

/** A text with the changes of both; null if they concern the same lines.
 * @param {string} base @param {string} mine @param {string} theirs */
export function merge(base, mine, theirs) {
  const lines = base.split('\n');
  const both = [mine, theirs].flatMap((text) => hunks(lines, text.split('\n')));
  const all = [...new Map(both.map((it) => [JSON.stringify(it), it])).values()].sort(
    (a, b) => a.from - b.from,
  );
  if (all.some((it, at) => at > 0 && (it.from < all[at - 1].to || it.from === all[at - 1].from)))
    return null;
  const parts = all.flatMap((it, at) => [lines.slice(all[at - 1]?.to, it.from), it.lines]);
  return [...parts, lines.slice(all.at(-1)?.to)].flat().join('\n');
}
