// Places the boxes, arrows and labels of the graph. Dagre chooses the columns, and gives each thing
// in a column a height of its own. Its lines may cut through boxes, so the lines are made here:
// an arrow crosses each column on a level, and bends only in the empty gaps between columns.

const BOX_HEIGHT = 52;
/** The same for all numbers, so that they move nothing. */
const LABEL = { width: 112, height: 36 };
/** The distance between the arrows at one side of a box. */
const PORT_STEP = 12;
/** The room above a box for a call to itself. */
const LOOP_HEIGHT = LABEL.height + 12;
const TIP = { length: 8, halfWidth: 4.5 };
/** A gap grows with the height that its arrows climb. */
const GAP = { min: 28, max: 112, perClimb: 0.35 };
export const MARGIN = 16;

/** @typedef {{column: number, y: number}} Stop */
/** @typedef {{stops: Stop[], label: Stop}} Track From the source's box to the destination's. */
/** @typedef {{left: number, width: number}} Column */

/** @param {typeof import('@dagrejs/dagre')} dagre
 * @param {number[]} widths One for each box, each at least 130. @param {GraphLink[]} links
 * @returns {GraphLayout} Its lists have the order of the arguments. */
export function layOut(dagre, widths, links) {
  const heights = widths.map((_, box) => heightOf(box, links));
  const { places, tracks, height } = arrange(dagre, heights, links);
  const routed = tracks.filter((track) => !!track);
  spreadPorts(routed, places, heights);
  const columns = columnsOf(places, widths, routed);
  const boxes = places.map(({ column, y }, box) => ({
    ...columns[column],
    top: y - heights[box] / 2,
    height: heights[box],
  }));
  const last = columns[columns.length - 1];
  return {
    width: last.left + last.width + MARGIN,
    height,
    boxes,
    arrows: tracks.map((track, at) =>
      track ? arrowAlong(track, columns) : loopAbove(boxes[links[at].from]),
    ),
  };
}

/** @param {number} box @param {GraphLink[]} links */
function heightOf(box, links) {
  const outgoing = links.filter((link) => link.from === box).length;
  const incoming = links.filter((link) => link.to === box).length;
  return Math.max(BOX_HEIGHT, (Math.max(outgoing, incoming) + 1) * PORT_STEP);
}

/** A call of a service to itself has no track.
 * @param {typeof import('@dagrejs/dagre')} dagre @param {number[]} heights @param {GraphLink[]} links */
function arrange(dagre, heights, links) {
  const graph = new dagre.Graph();
  graph.setGraph({ rankdir: 'LR', acyclicer: 'greedy', nodesep: 12, edgesep: 10, marginy: MARGIN });
  // Among equal orders, dagre puts the last box at the top.
  for (let box = heights.length - 1; box >= 0; box--) {
    const hasLoop = links.some(({ from, to }) => from === box && to === box);
    const height = heights[box] + (hasLoop ? 2 * LOOP_HEIGHT : 0);
    graph.setNode(`box ${box}`, { width: LABEL.width, height });
  }
  for (const { from, to } of links.toReversed())
    if (from !== to) graph.setEdge(`box ${from}`, `box ${to}`, { ...LABEL, labelpos: 'c' });
  dagre.layout(graph);

  /** @type {GraphPoint[]} */
  const centres = heights.map((_, box) => graph.node(`box ${box}`));
  /** @type {(GraphPoint & {points: GraphPoint[]} | undefined)[]} */
  const edges = links.map(({ from, to }) => graph.edge(`box ${from}`, `box ${to}`));
  // The first and the last point are on the borders of the boxes, and the others in columns.
  const bends = edges.map((edge) => edge?.points.slice(1, -1) ?? []);
  const all = [...centres, ...bends.flat()];
  const columnXs = [...new Set(all.map(({ x }) => x))].sort((one, other) => one - other);
  const stopAt = (/** @type {GraphPoint} */ { x, y }) => ({ column: columnXs.indexOf(x), y });
  const tracks = edges.map((edge, at) => {
    const points = [centres[links[at].from], ...bends[at], centres[links[at].to]];
    return edge && { stops: points.map(stopAt), label: stopAt(edge) };
  });
  const bottom = Math.max(...all.map(({ y }) => y)) + MARGIN;
  return { places: centres.map(stopAt), tracks, height: Math.max(graph.graph().height, bottom) };
}

/** Moves the ends of the tracks apart, in the order in which they leave the side of their box.
 * @param {Track[]} tracks @param {Stop[]} places @param {number[]} heights */
function spreadPorts(tracks, places, heights) {
  const ends = tracks.flatMap(({ stops }) => [
    { end: stops[0], next: stops[1] },
    { end: stops[stops.length - 1], next: stops[stops.length - 2] },
  ]);
  const endsByBox = places.map(({ column, y }) =>
    ends.filter(({ end }) => end.column === column && end.y === y),
  );
  endsByBox.forEach((own, box) => {
    for (const direction of [-1, 1]) {
      const side = own.filter(({ end, next }) => Math.sign(next.column - end.column) === direction);
      side.sort((one, other) => one.next.y - other.next.y);
      const step = Math.min(PORT_STEP, heights[box] / (side.length + 1));
      side.forEach(({ end }, at) => (end.y += (at - (side.length - 1) / 2) * step));
    }
  });
}

/** @param {Stop[]} places @param {number[]} widths @param {Track[]} tracks @returns {Column[]} */
function columnsOf(places, widths, tracks) {
  const all = [...places, ...tracks.flatMap((track) => track.stops)];
  const count = Math.max(...all.map((stop) => stop.column)) + 1;
  const needs = Array.from({ length: count }, () => ({ width: 0, climb: 0 }));
  /** @param {number} column @param {'width' | 'climb'} what @param {number} size */
  const raise = (column, what, size) => (needs[column][what] = Math.max(needs[column][what], size));
  places.forEach(({ column }, box) => raise(column, 'width', widths[box]));
  for (const { stops, label } of tracks) {
    raise(label.column, 'width', LABEL.width);
    stops.slice(1).forEach((stop, at) => {
      raise(Math.min(stop.column, stops[at].column), 'climb', Math.abs(stop.y - stops[at].y));
    });
  }
  let left = MARGIN;
  return needs.map(({ width, climb }) => {
    const column = { left, width };
    left += width + Math.round(Math.min(GAP.max, Math.max(GAP.min, climb * GAP.perClimb)));
    return column;
  });
}

/** @param {Track} track @param {Column[]} columns */
function arrowAlong({ stops, label }, columns) {
  const direction = Math.sign(stops[1].column - stops[0].column);
  const borders = stops.flatMap(({ column, y }) => {
    const { left, width } = columns[column];
    return (direction > 0 ? [left, left + width] : [left + width, left]).map((x) => ({ x, y }));
  });
  const { left, width } = columns[label.column];
  return {
    ...arrowThrough(borders.slice(1, -1), { x: direction, y: 0 }),
    label: { ...LABEL, left: left + (width - LABEL.width) / 2, top: label.y - LABEL.height / 2 },
  };
}

/** @param {GraphRect} box */
function loopAbove({ left, top, width }) {
  const label = { ...LABEL, left: left + (width - LABEL.width) / 2, top: top - LOOP_HEIGHT };
  const y = label.top + LABEL.height / 2;
  const [start, end] = [label.left + LABEL.width + TIP.length, label.left - TIP.length];
  const corners = [
    { x: start, y: top },
    { x: start, y },
    { x: end, y },
    { x: end, y: top },
  ];
  return { ...arrowThrough(corners, { x: 0, y: 1 }), label };
}

/** The paths of a line and of its tip.
 * @param {GraphPoint[]} points @param {GraphPoint} heading The direction of the tip. */
function arrowThrough(points, heading) {
  const end = points[points.length - 1];
  const base = { x: end.x - heading.x * TIP.length, y: end.y - heading.y * TIP.length };
  const curves = [...points.slice(1, -1), base].map(({ x, y }, at) => {
    const middle = (points[at].x + x) / 2;
    return `C${middle} ${points[at].y} ${middle} ${y} ${x} ${y}`;
  });
  const [dx, dy] = [heading.y * TIP.halfWidth, heading.x * TIP.halfWidth];
  return {
    line: `M${points[0].x} ${points[0].y}${curves.join('')}`,
    tip: `M${end.x} ${end.y}L${base.x + dx} ${base.y + dy}L${base.x - dx} ${base.y - dy}Z`,
  };
}
