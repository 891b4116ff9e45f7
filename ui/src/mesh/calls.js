// The calls of the last minute: a graph, the services to focus on, and a table of all pairs.
import { html, useMemo, useRef } from '../lib.js';
import { Copy, note, state } from '../parts/basics.js';
import { latestRate, shortNumber } from '../parts/rate.js';
import { Field, paged } from '../parts/table.js';
import { param, serviceLink } from '../route.js';
import { callFailureText } from '../service/causes.js';
import { clock, duration, number, t, user, visible } from '../text.js';
import { isFound } from './frame.js';
import { Graph, STATUS_OF, focusLink, fullName, healthOf, quiet, useCoverage } from './graph.js';
import { actionOf, toggle } from './intentions.js';
import {
  WHOLE_PAIRS_MAX,
  closeUp,
  involves,
  judge,
  overview,
  pairId,
  severityOf,
} from './picture.js';

/** A search finds the others. */
const CHOICES_MAX = 16;

/** @param {string} name */
const focusAnchor = (name) => html`
  <a href=${focusLink(name)}>${user(name)}</a>
`;

/** @param {JudgedPair} pair */
function conditionCell({ condition, FailingSince, CauseCode }) {
  const word = {
    failing: t('failing'),
    blocked: t('denied'),
    errors: t('had failures'),
    doubtful: t('may fail'),
    denials: t('had denials'),
    working: t('working'),
    arriving: t('calls arrive'),
    idle: t('no calls'),
    unknown: t('none counted'),
  }[condition];
  return [
    STATUS_OF[condition] ? state(STATUS_OF[condition], word) : quiet(word),
    note(CauseCode && callFailureText(CauseCode)),
    note(condition === 'doubtful' && t('no healthy instance')),
    note(condition === 'arriving' && t('no errors at the destination')),
    note(FailingSince && t('since {time}', { time: clock(FailingSince) })),
  ];
}

/** A zero is shown only for what is counted. @param {number} count @param {boolean} isCounted */
const counted = (count, isCounted) => (count || isCounted ? number(count) : quiet('–'));

/** It takes both ends, and a destination without an instance makes even their zero doubtful.
 * @param {JudgedPair} pair */
const areFailuresCounted = ({ isCounted, isSourceCounted, hasNoInstance }) =>
  isCounted && isSourceCounted && !hasNoInstance;

/** The API writes it as "web => db". @param {JudgedPair} pair */
const intentionName = ({ Intention }) =>
  visible(Intention.replace(' => ', ' → '), 40) || t('by default');

/** @param {JudgedPair[]} rows @param {MeshData} mesh @param {MeshTraffic} traffic */
function table(rows, mesh, traffic) {
  /** @type {Column<JudgedPair>[]} */
  const columns = [
    { title: t('source'), class: 'name', cell: (pair) => focusAnchor(pair.Source) },
    {
      title: t('destination'),
      class: 'name',
      cell: ({ Destination, Datacenter }) =>
        Datacenter ? user(fullName(Destination, Datacenter)) : focusAnchor(Destination),
    },
    { title: t('state'), class: 'condition', cell: conditionCell },
    {
      title: t('per minute'),
      class: 'number',
      cell: (pair) => (pair.isCounted ? shortNumber(latestRate(pair, traffic)) : quiet('–')),
    },
    {
      title: t('failed'),
      class: 'number',
      cell: (pair) => counted(pair.Errors, areFailuresCounted(pair)),
    },
    {
      title: t('denied'),
      class: 'number',
      cell: (pair) => counted(pair.Denied, pair.isCounted),
    },
    {
      title: 'p99',
      class: 'number',
      cell: ({ P99Ms }) => P99Ms !== undefined && duration(P99Ms),
    },
    {
      title: t('intention'),
      class: 'decision',
      cell: (pair) => [actionOf(pair.Action), note(intentionName(pair))],
    },
    {
      title: t('change'),
      class: 'buttons',
      cell: (pair) =>
        toggle({ source: pair.Source, destination: pair.Destination }, pair.Action, mesh),
    },
  ];
  const empty = param('search')
    ? t('Nothing matches.')
    : t('No calls to or from this service are known.');
  return html`
    <div class="cards mesh-table pairs">${paged(rows, columns, pairId, empty)}</div>
    ${note(rows.length > 0 && t('These are the calls of the last minute. Only Tribune’s own proxy counts calls, so failures inside Envoy are missing. A dash means that the number is not known: no proxy has reported any, or the caller may be an Envoy.'))}
  `;
}

/** The services with the worst health or calls first, then those with the most pairs.
 * @param {{pairs: JudgedPair[], services: Map<string, MeshService>}} props */
function Choices({ pairs, services }) {
  /** @type {Map<string, {name: string, severity: number, pairs: number}>} */
  const all = new Map();
  for (const pair of pairs)
    for (const name of pair.Datacenter ? [pair.Source] : [pair.Source, pair.Destination]) {
      const choice = all.get(name) ?? { name, severity: 0, pairs: 0 };
      // Trouble in another datacenter is found through its caller.
      if (pair.Datacenter || name === pair.Destination)
        choice.severity = Math.max(choice.severity, severityOf(pair));
      choice.pairs++;
      all.set(name, choice);
    }
  const illness = (/** @type {string} */ name) =>
    ['warning', 'critical'].indexOf(services.get(name)?.Status ?? '');
  const found = [...all.values()]
    .filter(({ name }) => isFound(name))
    .sort(
      (one, other) =>
        illness(other.name) - illness(one.name) ||
        other.severity - one.severity ||
        other.pairs - one.pairs ||
        one.name.localeCompare(other.name),
    );
  const names = found.slice(0, CHOICES_MAX).map(({ name }) => name);
  const shown = useCoverage(services, names);
  return html`
    <p>
      ${t('{n} pairs are too many to draw. Choose a service, or search for one.', { n: pairs.length })}
    </p>
    <ul class="choices">
      ${names.map(
        (name) => html`
          <li key=${name}>
            <a href=${focusLink(name)}>${user(name, 60)}${' '}${healthOf(shown.get(name))}</a>
          </li>
        `,
      )}
      ${
        found.length > CHOICES_MAX &&
        html`
          <li class="quiet">${t('and {n} more', { n: found.length - CHOICES_MAX })}</li>
        `
      }
    </ul>
  `;
}

/** @param {string} focus */
const focusBar = (focus) => html`
  <div class="focus">
    <h2>${user(focus)}</h2>
    <a href=${serviceLink(focus)}>${t('Open the service')}</a>
    <a href=${focusLink('')}>${t('Show the whole mesh')}</a>
  </div>
`;

const howToJoin = () => html`
  <p>${t('No calls. Services appear here once they have sidecars and upstreams.')}</p>
  <p>${t('To let a service call api, add this to its definition:')}</p>
  <${Copy}
    text=${'connect { sidecar_service { proxy { upstreams { destination_name = "api" local_bind_port = 9191 } } } }'}
  />
  <p>${t('Then start its sidecar:')}</p>
  <${Copy} text="tribune connect proxy -sidecar-for=SERVICE" />
`;

/** @param {{traffic: MeshTraffic, mesh: MeshData, isPartial?: boolean}} props */
export function Calls({ traffic, mesh, isPartial }) {
  const drawn = useRef(new Set(/** @type {string[]} */ ([])));
  const services = useMemo(() => new Map(Object.entries(traffic.Services ?? {})), [traffic]);
  const all = useMemo(() => judge(traffic.Pairs, services), [traffic]);
  const focus = param('focus');
  if (!all.length && !focus) return !isPartial && howToJoin();
  const rows = all.filter(
    (pair) =>
      (!focus || involves(pair, focus)) &&
      isFound(pair.Source, fullName(pair.Destination, pair.Datacenter)),
  );
  const picture = focus ? closeUp(rows, focus, drawn.current) : overview(rows, drawn.current);
  drawn.current = new Set(picture.links.map(({ pair }) => pairId(pair)));
  const isCrowded = !focus && rows.length > WHOLE_PAIRS_MAX;
  const troubles = { n: picture.links.length, total: rows.filter(severityOf).length };
  return html`
    <div class="controls">
      <${Field} name="search" label=${t('Search')} />
      ${focus && focusBar(focus)}
    </div>
    ${note(!!traffic.Incomplete?.length && t('Not all callers are counted.'))}
    ${
      isCrowded &&
      html`
        <${Choices} pairs=${rows} services=${services} />
      `
    }
    ${
      isCrowded &&
      troubles.n > 0 &&
      html`
        <h2>${t('Calls that fail or are denied: {n} of {total} pairs', troubles)}</h2>
      `
    }
    ${
      picture.links.length > 0 &&
      html`
        <${Graph} picture=${picture} services=${services} focus=${focus} traffic=${traffic} />
      `
    }
    ${table(rows, mesh, traffic)}
  `;
}
