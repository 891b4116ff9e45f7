// Draws who calls whom. Callers are on the left of what they call.
import { html, signal, useLayoutEffect, useMemo, useRef, useState } from '../lib.js';
import { neutral, note, state } from '../parts/basics.js';
import { useCheckCoverage } from '../parts/checked.js';
import { nameWidth, shorten } from '../parts/drawing.js';
import { pendingState } from '../parts/pending.js';
import { latestRate, shortNumber } from '../parts/rate.js';
import { here, settings } from '../route.js';
import { duration, t, visible } from '../text.js';
import { MARGIN, layOut } from './layout.js';
import { involves, placeOf, severityOf } from './picture.js';

/** The room for a name. A box also has its padding and its border. */
const NAME_WIDTH = { min: 104, max: 190 };
/** For the second line of a gateway, or of a service in another datacenter. */
const LONG_NOTE_WIDTH = 140;
const BOX_EDGES_WIDTH = 26;

/** Undefined while it loads, and null if that has failed. */
const library = signal(
  /** @type {typeof import('@dagrejs/dagre') | null | undefined} */ (undefined),
);

/** Only this page needs the layout library. */
export async function loadLibrary() {
  library.value = await import(`${settings.base}vendor/dagre.js`).catch(() => null);
}

/** @type {Record<Condition, string>} */
export const STATUS_OF = {
  failing: 'critical',
  blocked: 'critical',
  errors: 'warning',
  doubtful: 'warning',
  denials: 'warning',
  working: 'passing',
  arriving: '',
  idle: '',
  unknown: '',
};

const compact = new Intl.NumberFormat(document.documentElement.lang, { notation: 'compact' });

/** @param {string} name */
export const focusLink = (name) => here({ focus: name, search: null, offset: null });

/** @param {View} text */
export const quiet = (text) => html`
  <span class="quiet">${text}</span>
`;

/** The health of a service, which the token may not be allowed to read. It is green only if all
 * its instances are known to have checks. @param {MeshService | undefined} service */
export function healthOf(service) {
  if (!service) return quiet(t('unknown'));
  if (service.IsPending) return pendingState();
  const isUnproven = service.Status === 'passing' && service.Unchecked !== 0;
  return isUnproven ? neutral(t('not failing')) : state(service.Status);
}

/** The services that are shown, with their `Unchecked`.
 * @param {Map<string, MeshService>} services @param {string[]} shown */
export function useCoverage(services, shown) {
  const rows = shown.flatMap((Name) => {
    const service = services.get(Name);
    return service ? { ...service, Name } : [];
  });
  const marked = useCheckCoverage('services', rows, services, { fold: true });
  return new Map(marked?.map((row) => [row.Name, row]));
}

/** @param {string} service @param {string | undefined} datacenter */
export const fullName = (service, datacenter) =>
  datacenter ? t('{service} in {datacenter}', { service, datacenter }) : service;

/** @param {GraphNode} node @param {Map<string, MeshService>} services */
const serviceOf = ({ name = '', datacenter }, services) =>
  datacenter ? undefined : services.get(name);

/** @param {MeshService | undefined} service */
const isGateway = (service) => !!service?.Kind.endsWith('-gateway');

/** @param {typeof import('@dagrejs/dagre')} dagre @param {Picture} picture
 * @param {Map<string, MeshService>} services */
function measureAndPlace(dagre, { nodes, links }, services) {
  const names = nodes.map(({ name = '', datacenter }) =>
    shorten(fullName(name, datacenter), NAME_WIDTH.max),
  );
  const widths = nodes.map((node, at) => {
    const hasLongNote = node.datacenter || isGateway(serviceOf(node, services));
    const least = hasLongNote ? LONG_NOTE_WIDTH : NAME_WIDTH.min;
    return Math.ceil(Math.max(least, nameWidth(names[at]))) + BOX_EDGES_WIDTH;
  });
  return { names, ...layOut(dagre, widths, links) };
}

/** The two lines of a label: the rate, and the worst that is known.
 * @param {JudgedPair} pair @param {MeshTraffic} traffic */
function labelLines(pair, traffic) {
  const { Requests, Errors, Denied, P99Ms, isCounted, condition } = pair;
  const rate =
    isCounted && Requests > 0 && t('{n}/min', { n: shortNumber(latestRate(pair, traffic)) });
  if (condition === 'doubtful') return [rate, state(STATUS_OF[condition], t('may fail'))];
  const trouble =
    Errors && condition !== 'blocked'
      ? t('{n} failed', { n: compact.format(Errors) })
      : Denied
        ? t('{n} denied', { n: compact.format(Denied) })
        : condition === 'blocked' && t('denied');
  if (trouble) return [rate, state(STATUS_OF[condition], trouble)];
  if (!rate) return [condition === 'idle' ? t('no calls') : t('none counted')];
  return [rate, P99Ms !== undefined && `p99 ${duration(P99Ms)}`];
}

/** @param {{node: GraphNode, text: string, rect: GraphRect, service?: MeshService, isFocus: boolean, onPoint: (isOn: boolean) => void}} props */
function Box({ node: { name, datacenter, others }, text, rect, service, isFocus, onPoint }) {
  if (name === undefined)
    return html`
      <div class="box others" style=${pixels(rect)}>
        <span>${t('and {n} more', { n: others })}</span>
        ${quiet(t('in the table'))}
      </div>
    `;
  if (datacenter)
    return html`
      <div class="box" style=${pixels(rect)} title=${visible(fullName(name, datacenter))}>
        <bdi>${text}</bdi>
        ${quiet(t('another datacenter'))}
      </div>
    `;
  return html`
    <a
      class="box ${service?.IsPending ? '' : (service?.Status ?? '')}"
      style=${pixels(rect)}
      href=${focusLink(name)}
      title=${visible(name)}
      aria-current=${isFocus && 'true'}
      onPointerEnter=${() => onPoint(true)}
      onPointerLeave=${() => onPoint(false)}
    >
      <bdi>${text}</bdi>
      <span>${healthOf(service)}${isGateway(service) && quiet(` · ${t('gateway')}`)}</span>
    </a>
  `;
}

/** @param {JudgedPair} pair @param {GraphLayout['arrows'][0]} arrow @param {boolean} isFaint */
const arrowView = ({ condition }, { line, tip }, isFaint) => html`
  <g class="call ${condition} ${STATUS_OF[condition]} ${isFaint ? 'faint' : ''}">
    <path class="line" d=${line} />
    <path d=${tip} />
  </g>
`;

/** Screen readers get these facts from the table. @param {View[]} lines @param {GraphRect} rect */
const labelView = (lines, rect) => html`
  <div class="label" style=${pixels(rect)} aria-hidden="true">
    <div>
      ${lines.map(
        (line) =>
          line &&
          html`
            <div>${line}</div>
          `,
      )}
    </div>
  </div>
`;

/** @param {Record<string, number>} sizes */
const pixels = (sizes) =>
  Object.fromEntries(Object.entries(sizes).map(([name, size]) => [name, `${size}px`]));

/** The box at which a wide graph opens: the focus, or else the end of the worst arrow, or -1.
 * @param {Picture} picture @param {string} focus */
function mainBox({ nodes, links }, focus) {
  if (focus) return placeOf(nodes, focus);
  const [worst] = links.toSorted((one, other) => severityOf(other.pair) - severityOf(one.pair));
  return severityOf(worst.pair) ? worst.to : -1;
}

/** Scrolls a box into view, again when the frame changes its width or another box takes its place.
 * @param {{contentWidth: number, box?: GraphRect, boxId: string}} graph */
function useFrame({ contentWidth, box, boxId }) {
  const frame = useRef(/** @type {HTMLElement | null} */ (null));
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([{ target }]) => setWidth(target.clientWidth));
    if (frame.current) observer.observe(frame.current);
    return () => observer.disconnect();
  }, [!contentWidth]);
  useLayoutEffect(() => {
    if (box && width) frame.current?.scrollTo(box.left + (box.width - width) / 2, 0);
  }, [boxId, width]);
  return { frame, isCut: width > 0 && contentWidth - MARGIN > width };
}

/** @param {{picture: Picture, services: Map<string, MeshService>, focus: string, traffic: MeshTraffic}} props */
export function Graph({ picture, services, focus, traffic }) {
  const { nodes, links } = picture;
  const shown = useCoverage(
    services,
    nodes.flatMap((node) => node.name ?? []),
  );
  const dagre = library.value;
  // The arrows of the service under the pointer stand out.
  const [pointed, setPointed] = useState('');
  const shape = JSON.stringify([
    nodes.map((node) => [node.name, node.datacenter, isGateway(serviceOf(node, services))]),
    links.map(({ from, to }) => [from, to]),
  ]);
  const layout = useMemo(() => dagre && measureAndPlace(dagre, picture, services), [dagre, shape]);
  const main = mainBox(picture, focus);
  const { frame, isCut } = useFrame({
    contentWidth: layout?.width ?? 0,
    box: layout?.boxes[main],
    boxId: JSON.stringify([nodes[main], layout?.boxes[main]?.left]),
  });
  if (!layout)
    return (
      dagre === null && note(t('The graph could not be loaded. Reload the page to try again.'))
    );
  const { width, height, names, boxes, arrows } = layout;
  /** @param {JudgedPair} pair */
  const isFaint = (pair) =>
    pointed !== focus && placeOf(nodes, pointed) >= 0 && !involves(pair, pointed);
  return html`
    <div ref=${frame} class="graph" role="group" aria-label=${t('Who calls whom')}>
      <div style=${pixels({ width, height })}>
        <svg width=${width} height=${height} aria-hidden="true">
          ${links.map(({ pair }, at) => arrowView(pair, arrows[at], isFaint(pair)))}
        </svg>
        ${links.map(({ pair }, at) => labelView(labelLines(pair, traffic), arrows[at].label))}
        ${nodes.map(
          (node, at) => html`
            <${Box}
              key=${JSON.stringify([node.name ?? at, node.datacenter])}
              node=${node}
              text=${names[at]}
              rect=${boxes[at]}
              service=${serviceOf(node, shown)}
              isFocus=${node.name === focus}
              onPoint=${(/** @type {boolean} */ isOn) => setPointed((isOn && node.name) || '')}
            />
          `,
        )}
      </div>
    </div>
    ${note(isCut && t('← Scroll sideways for the rest of the graph →'))}
  `;
}
