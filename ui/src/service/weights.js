// The weights of a splitter, in hundredths of a percent: the servers want a sum of exactly 100 %.

export const WHOLE = 10_000;

/** @param {number} percent */
export const hundredths = (percent) => Math.round(percent * 100);

/** @param {number[]} values */
const total = (values) => values.reduce((sum, value) => sum + value, 0);

/** Whole numbers with this sum, in the proportions of `weights`, or equal if those are all 0.
 * @param {number[]} weights @param {number} sum */
function scaled(weights, sum) {
  const parts = total(weights) > 0 ? weights : weights.map(() => 1);
  // To round the running sum, and not each part, loses nothing.
  const upTo = (/** @type {number} */ end) =>
    Math.round((sum * total(parts.slice(0, end))) / total(parts));
  return parts.map((_, at) => upTo(at + 1) - upTo(at));
}

/** Sets one of at least two weights. The `main` one makes up the difference, so that each of the
 * others can be set exactly. Where it cannot, the others change in proportion.
 * @param {number[]} weights @param {{at: number, weight: number, main: number}} change */
export function withWeight(weights, { at, weight, main }) {
  const rest = WHOLE - weight;
  const others = weights.filter((_, place) => place !== at && place !== main);
  const mainWeight = at === main ? 0 : Math.max(0, rest - total(others));
  const otherWeights = scaled(others, rest - mainWeight);
  return weights.map((_, place) => {
    if (place === at) return weight;
    return place === main ? mainWeight : (otherWeights.shift() ?? 0);
  });
}
