// Judges the calls of each pair of services, and chooses those that the graph has room for.

/** More arrows than these cannot be told apart. */
export const WHOLE_PAIRS_MAX = 40;
/** So many callers, callees or troubled pairs fit on a screen. */
const COLUMN_PAIRS_MAX = 10;

/** @type {Record<Condition, number>} */
const SEVERITY = {
  failing: 4,
  errors: 3,
  denials: 2,
  blocked: 1,
  working: 0,
  idle: 0,
  unknown: 0,
};

/** @param {MeshPair} pair */
export const pairId = ({ Source, Destination }) => JSON.stringify([Source, Destination]);

/** @param {JudgedPair} pair */
export const severityOf = (pair) => SEVERITY[pair.condition];

/** @param {MeshPair} pair @param {boolean} isCounted @returns {JudgedPair} */
function judged(pair, isCounted) {
  /** @returns {Condition} */
  function conditionOf() {
    if (pair.Action === 'deny') return 'blocked';
    if (pair.FailingSince) return 'failing';
    if (pair.Errors) return 'errors';
    if (pair.Denied) return 'denials';
    if (!isCounted) return 'unknown';
    return pair.Requests ? 'working' : 'idle';
  }
  return { ...pair, isCounted, condition: conditionOf() };
}

/** The worst first. @param {MeshPair[]} pairs @param {Map<string, MeshService>} services */
export function judge(pairs, services) {
  /** Only the destination's proxy reports calls that succeed. @param {MeshPair} pair */
  const isCounted = ({ Destination, Requests, Errors }) =>
    Requests > Errors || !!services.get(Destination)?.IsCounted;
  return pairs
    .map((pair) => judged(pair, isCounted(pair)))
    .sort((one, other) => severityOf(other) - severityOf(one));
}

/** One pair that stands for several. @param {JudgedPair[]} pairs @returns {JudgedPair} */
function sumOf(pairs) {
  /** @param {'Requests' | 'Errors' | 'Denied'} field */
  const total = (field) => pairs.reduce((sum, pair) => sum + pair[field], 0);
  const isCounted = pairs.every((pair) => pair.isCounted);
  const sum = {
    Source: '',
    Destination: '',
    Intention: '',
    Action: pairs.every((pair) => pair.Action === 'deny') ? 'deny' : '',
    Requests: total('Requests'),
    Errors: total('Errors'),
    Denied: total('Denied'),
    FailingSince: pairs.find((pair) => pair.FailingSince)?.FailingSince,
  };
  return judged(sum, isCounted);
}

/** The worst pairs, then the busiest. One that is drawn gives way only to a worse one, so that the
 * graph does not jump with the rates.
 * @param {JudgedPair[]} pairs @param {Set<string>} drawn */
function choose(pairs, drawn) {
  const ranked = pairs
    .map((pair) => ({ pair, wasDrawn: Number(drawn.has(pairId(pair))) }))
    .sort(
      (one, other) =>
        severityOf(other.pair) - severityOf(one.pair) ||
        other.wasDrawn - one.wasDrawn ||
        other.pair.Requests - one.pair.Requests,
    )
    .map(({ pair }) => pair);
  // A box for the rest would take the room of a single one.
  const count = ranked.length === COLUMN_PAIRS_MAX + 1 ? ranked.length : COLUMN_PAIRS_MAX;
  return { chosen: ranked.slice(0, count), rest: ranked.slice(count) };
}

/** Its order depends only on the names. @param {JudgedPair[]} pairs @returns {Picture} */
function pictureOf(pairs) {
  const names = [...new Set(pairs.flatMap((pair) => [pair.Source, pair.Destination]))].sort();
  const links = pairs.map((pair) => ({
    from: names.indexOf(pair.Source),
    to: names.indexOf(pair.Destination),
    pair,
  }));
  links.sort((one, other) => one.from - other.from || one.to - other.to);
  return { nodes: names.map((name) => ({ name })), links };
}

/** All pairs if they fit, and else the worst of those with trouble.
 * @param {JudgedPair[]} pairs @param {Set<string>} drawn The ids of the last picture's pairs. */
export const overview = (pairs, drawn) =>
  pictureOf(
    pairs.length <= WHOLE_PAIRS_MAX ? pairs : choose(pairs.filter(severityOf), drawn).chosen,
  );

/** One service between its callers and its callees.
 * @param {JudgedPair[]} pairs Those of that service. @param {string} focus @param {Set<string>} drawn */
export function closeUp(pairs, focus, drawn) {
  const [callers, callees] = [
    pairs.filter((pair) => pair.Source !== focus),
    pairs.filter((pair) => pair.Destination !== focus),
  ].map((side) => choose(side, drawn));
  const toItself = pairs.filter((pair) => pair.Source === pair.Destination);
  const { nodes, links } = pictureOf([...callers.chosen, ...callees.chosen, ...toItself]);
  const middle = nodes.findIndex((node) => node.name === focus);
  if (callers.rest.length) {
    links.push({ from: nodes.length, to: middle, pair: sumOf(callers.rest) });
    nodes.push({ others: callers.rest.length });
  }
  if (callees.rest.length) {
    links.push({ from: middle, to: nodes.length, pair: sumOf(callees.rest) });
    nodes.push({ others: callees.rest.length });
  }
  return { nodes, links };
}
