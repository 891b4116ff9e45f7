// JSON whose integers keep all their digits. An integer above 2^53 becomes a marked string, which
// also survives in a draft.

/** Half of a surrogate pair, which no string of the agent can contain. */
const MARK = '\\ud800';
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const MARKED = /"\\ud800(-?\d+)"/g;

/** @param {string} token */
const isLargeInteger = (token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));

/** @param {string} text */
export const parseExact = (text) =>
  JSON.parse(
    text.replace(STRING_OR_NUMBER, (token) =>
      isLargeInteger(token) ? `"${MARK}${token}"` : token,
    ),
  );

/** @param {unknown} value */
export const exactJson = (value, indent = '') =>
  JSON.stringify(value, null, indent).replace(MARKED, '$1');
