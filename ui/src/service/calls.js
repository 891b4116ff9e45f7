// Who calls a service and whom it calls: the last minute, and the last hour with small plots.
import { html } from '../lib.js';
import { bold, loginHint, note, refusal, state } from '../parts/basics.js';
import { Plot, sparkline } from '../parts/plot.js';
import { latestRate, shortNumber } from '../parts/rate.js';
import { Table } from '../parts/table.js';
import { go, here, link, linkIn, named, param, shownDatacenter } from '../route.js';
import { clock, duration, number, rich, t, user, visible } from '../text.js';
import { callFailureText } from './causes.js';
import { code, joined } from './matches.js';
import { MINUTE_S, countedMinutes, errorShare, latestMinutes, minutesOf } from './rates.js';
import { areFailuresReported } from './reporting.js';
import { sectionHead } from './section.js';

/** The rows of a table at first, and how many more each click adds. */
const FIRST_ROWS = 10;
const MORE_ROWS = 50;
const NOTICES_MAX = 3;
/** A smaller share of errors is coloured only while they are recent. */
const NOTABLE_ERRORS_PERCENT = 1;
const HOUR_S = 3600;

/** The pairs of a service, the worst first, and then the busiest.
 * @param {string} service @param {ServiceTraffic | undefined} traffic */
export function pairsOf(service, traffic) {
  const rank = (/** @type {ServicePair} */ pair) =>
    pair.FailingSince ? 0 : pair.Errors || pair.Denied ? 1 : 2;
  const pairs = (traffic?.Pairs ?? []).toSorted(
    (one, other) => rank(one) - rank(other) || hourOf(other).Requests - hourOf(one).Requests,
  );
  const isOwn = (/** @type {string} */ name) => name.toLowerCase() === service.toLowerCase();
  return {
    callers: pairs.filter((pair) => isOwn(pair.Destination) && !pair.Datacenter),
    callees: pairs.filter((pair) => isOwn(pair.Source)),
  };
}

/** @param {ServicePair} pair @returns {CallPeer} */
const calleeOf = ({ Destination, Datacenter }) => ({
  service: Destination,
  datacenter: Datacenter,
});

/** @param {CallPeer} peer */
const peerName = ({ service, datacenter }) =>
  datacenter
    ? t('{service} in {datacenter}', { service: visible(service, 120), datacenter })
    : service;

/** @param {CallPeer} peer */
const peerAnchor = (peer) => html`
  <a href=${named(linkIn(peer.datacenter || shownDatacenter, 'services'), peer.service)}>
    ${user(peerName(peer))}
  </a>
`;

/** Older servers know only the last minute. @param {ServicePair} pair @returns {CallCounts} */
const hourOf = (pair) => pair.Hour ?? pair;

/** The proxies of the destination count its calls, unless they are Envoys. A caller's
 * sidecar counts those that fail in it, but they alone tell no rate and no share of errors.
 * @param {ServicePair} pair @param {ServiceTraffic} traffic */
function isCounted(pair, { Services }) {
  if (pair.Datacenter) return false;
  if (Services && Object.hasOwn(Services, pair.Destination))
    return Services[pair.Destination].IsCounted;
  return hourOf(pair).Requests + hourOf(pair).Denied > 0;
}

/** @param {ServicePair} pair @param {ServiceTraffic} traffic */
function areFailuresCounted({ Source, Destination }, { Services = {} }) {
  const [source, destination] = [Source, Destination].map((name) =>
    Object.hasOwn(Services, name) ? Services[name] : undefined,
  );
  return areFailuresReported(source, destination);
}

/** One colour for the failures of a pair, in all columns. @param {ServicePair} pair */
const severity = ({ FailingSince, Errors, Requests }) =>
  FailingSince || (Errors > 0 && Errors === Requests) ? 'critical' : 'warning';

/** @param {string} service @param {ServiceTraffic | undefined} traffic */
export function callsPerMinute(service, traffic) {
  const calls = pairsOf(service, traffic).callers.reduce((sum, pair) => sum + pair.Requests, 0);
  return traffic ? latestRate({ Requests: calls }, traffic) : 0;
}

/** The calls that fail right now, for the top of the page.
 * @param {string} service @param {Loaded<ServiceTraffic>} traffic */
export function failingCalls(service, { data, error }) {
  const { callers, callees } = pairsOf(service, error ? undefined : data);
  const failing = [...new Set([...callers, ...callees])].filter((pair) => pair.FailingSince);
  return (
    failing.length > 0 &&
    html`
      <div class="notice critical">
        ${failing.slice(0, NOTICES_MAX).map(
          (pair) => html`
            <p>
              ${rich('Calls from {source} to {destination} have been failing since {time}', {
                source: bold(pair.Source),
                destination: bold(peerName(calleeOf(pair))),
                time: clock(pair.FailingSince ?? ''),
              })}${pair.CauseCode && [': ', callFailureText(pair.CauseCode)]}
            </p>
          `,
        )}
        ${note(failing.length > NOTICES_MAX && t('and {n} more', { n: failing.length - NOTICES_MAX }))}
      </div>
    `
  );
}

/** `isRoute`: the service has no instance, and its routes lead to others.
 * @param {{service: string, traffic: Loaded<ServiceTraffic>,  isRoute: boolean}} props */
export function Calls({ service, traffic, isRoute }) {
  // Old figures would say that calls work.
  const data = traffic.error?.status ? undefined : traffic.data;
  const { callers, callees } = pairsOf(service, data);
  const via = data?.Via ?? [];
  const empty = emptyTexts({ isPartial: !!traffic.isPartial, isRoute });
  return html`
    ${sectionHead({
      id: 'calls',
      title: t('Calls'),
      note: data && period(data),
      links: [
        html`
          <a href=${link('mesh', { focus: service })}>${t('Show in the graph')}</a>
        `,
      ],
    })}
    ${refusal(traffic)}
    ${
      data && [
        (callers.length > 0 || !via.length) &&
          callTable(data, {
            id: 'callers',
            title: t('called by'),
            pairs: callers,
            peerOf: (pair) => ({ service: pair.Source }),
            empty: empty.callers,
          }),
        via.length > 0 && routedCallers(via),
        (callees.length > 0 || !isRoute) &&
          callTable(data, {
            id: 'callees',
            title: t('calls to'),
            pairs: callees,
            peerOf: calleeOf,
            empty: empty.callees,
          }),
        note(
          callers.length + callees.length > 0 &&
            t('Only Tribune’s own proxy counts calls, and the failures inside a caller’s sidecar.'),
        ),
        note(
          callees.some((pair) => pair.Datacenter) &&
            t('Calls that reach another datacenter are counted there.'),
        ),
        note(!!data.Incomplete?.length && t('Not all callers are counted.')),
        traffic.isPartial && [note(t('Access control hides some calls.')), loginHint()],
      ]
    }
  `;
}

/** Advice is given only if nothing is hidden. @param {{isPartial: boolean, isRoute: boolean}} known */
function emptyTexts({ isPartial, isRoute }) {
  if (isPartial)
    return {
      callers: t('No caller that this token may read.'),
      callees: t('No callee that this token may read.'),
    };
  const upstream = code('upstreams { destination_name = … }');
  return {
    callers: isRoute
      ? t('Its calls are counted at the services that its routes lead to.')
      : rich('No caller was found. A service calls this one through {upstream} in its sidecar.', {
          upstream,
        }),
    callees: rich('No callee was found. To call a service, add {upstream} to the sidecar.', {
      upstream,
    }),
  };
}

/** The callers whose calls the routes of the service lead elsewhere.
 * @param {RoutedCaller[]} via */
function routedCallers(via) {
  /** @type {Column<RoutedCaller>[]} */
  const columns = [
    {
      title: t('called through its routes by'),
      cell: ({ Source }) => peerAnchor({ service: Source }),
    },
    {
      title: t('calls are counted at'),
      cell({ Targets, RemoteTargets = [] }) {
        const targets = [
          ...Targets.map((service) => ({ service })),
          ...RemoteTargets.map(({ Service, Datacenter }) => ({
            service: Service,
            datacenter: Datacenter,
          })),
        ];
        return targets.length
          ? joined(targets.map(peerAnchor))
          : t('None that this token may read.');
      },
    },
  ];
  return html`
    <div class="cards call-table" id="via">
      <${Table}
        rows=${via.slice(0, shownRows('via'))}
        columns=${columns}
        id=${(/** @type {RoutedCaller} */ row) => row.Source}
      />
      ${moreButton('via', via.length)}
    </div>
  `;
}

/** @param {string} id That of a table. */
const shownRows = (id) => Math.max(FIRST_ROWS, Number(param(id)) || 0);

/** @param {string} id @param {number} total */
const moreButton = (id, total) =>
  total > shownRows(id) &&
  html`
    <button class="plain" onClick=${() => go(here({ [id]: shownRows(id) + MORE_ROWS }), true)}>
      ${t('Show more ({n} left)', { n: number(total - shownRows(id)) })}
    </button>
  `;

/** @param {ServiceTraffic} traffic */
function period({ Now, Since }) {
  if (!Now || !Since) return t('in the last minute');
  return Now - Since > HOUR_S - 2 * MINUTE_S
    ? t('in the last hour')
    : t('since {time}', { time: clock(Since * 1000) });
}

/** @returns {CallMeasure[]} */
const measures = () => [
  {
    title: t('rate'),
    measured: (counts, minutes) => counts.Requests / minutes,
    format: (rate) => t('{n}/min', { n: shortNumber(rate) }),
  },
  {
    title: t('errors'),
    isError: true,
    measured: ({ Requests, Errors }) => (Requests ? (100 * Errors) / Requests : null),
    format: errorShare,
  },
  { title: 'p50', measured: (counts) => counts.P50Ms ?? null, format: duration },
  { title: 'p99', measured: (counts) => counts.P99Ms ?? null, format: duration },
];

/** One step for each point. The newest is not over, so it shows the last 60 seconds instead.
 * @param {ServicePair} pair @param {ServiceTraffic} traffic @param {CallMeasure} measure */
function stepsOf(pair, { Now = 0, Since = Now, Step = MINUTE_S }, measure) {
  const points = new Map(pair.Points?.map((point) => [point.Time, point]));
  /** @type {PlotStep[]} */
  const steps = [];
  const start = Math.max(Since, Now - HOUR_S);
  for (let time = start - (start % Step); time <= Now; time += Step) {
    const isNewest = time + Step > Now;
    const counts = isNewest ? pair : (points.get(time) ?? { Requests: 0, Errors: 0, Denied: 0 });
    const [from, to] = [Math.max(time, start), Math.min(time + Step, Now)];
    const value = measure.measured(
      counts,
      isNewest ? latestMinutes({ Now, Since }) : minutesOf(to - from),
    );
    steps.push({ from, to, value, isOutage: false });
  }
  return steps;
}

/** @param {ServicePair} pair @param {ServiceTraffic} traffic */
function lastMinute(pair, traffic) {
  const { Requests, Errors, Denied, FailingSince, CauseCode, Action } = pair;
  const failed = isCounted(pair, traffic)
    ? t('{n} of {total} failed', { n: Errors, total: Requests })
    : t('{n} failed', { n: Errors });
  const states = [
    (Errors > 0 || FailingSince) && state(severity(pair), failed),
    Denied > 0 && state('critical', t('{n} denied', { n: Denied })),
  ].filter(Boolean);
  if (states.length) return [states, note(CauseCode && callFailureText(CauseCode))];
  if (Action === 'deny') return state('warning', t('not allowed'));
  if (!isCounted(pair, traffic)) return note(t('no calls counted'));
  if (!areFailuresCounted(pair, traffic))
    return Requests
      ? state('passing', t('{n} call arrived|{n} calls arrived', { n: Requests }))
      : note(t('no call arrived'));
  return Requests
    ? state('passing', t('{n} call|{n} calls', { n: Requests }))
    : note(t('no calls'));
}

/** @param {ServiceTraffic} traffic @param {CallMeasure} measure @returns {Column<ServicePair>} */
function measureColumn(traffic, measure) {
  const minutes = countedMinutes(traffic);
  return {
    title: measure.title,
    class: 'number measure',
    cell(pair) {
      const value = isCounted(pair, traffic) ? measure.measured(hourOf(pair), minutes) : null;
      if (value === null)
        return html`
          <span class="quiet unmeasured">–</span>
        `;
      if (measure.isError && !value && !areFailuresCounted(pair, traffic))
        return html`
          <span class="quiet remark">${t('none on arrival')}</span>
        `;
      const isNotable = value >= NOTABLE_ERRORS_PERCENT || pair.Errors > 0;
      return html`
        <span class=${measure.isError && isNotable ? `has-errors ${severity(pair)}` : ''}>
          <span>${measure.format(value)}</span>
          ${pair.Points && sparkline(stepsOf(pair, traffic, measure))}
        </span>
      `;
    },
  };
}

/** @param {ServiceTraffic} traffic
 * @param {{id: string, title: string, pairs: ServicePair[], peerOf: (pair: ServicePair) => CallPeer,
 *   empty: View}} side */
function callTable(traffic, { id, title, pairs, peerOf, empty }) {
  const keyOf = (/** @type {ServicePair} */ pair) =>
    `${id}${pair.Datacenter ? `.${pair.Datacenter}` : ''}/${peerOf(pair).service}`;
  const hasPlots = (/** @type {ServicePair} */ pair) =>
    !!pair.Points?.length && isCounted(pair, traffic);
  const open = pairs.find((pair) => keyOf(pair) === param('plot') && hasPlots(pair));
  /** @type {Column<ServicePair>[]} */
  const columns = [
    { title, cell: (pair) => peerAnchor(peerOf(pair)) },
    { title: t('last minute'), class: 'latest', cell: (pair) => lastMinute(pair, traffic) },
    ...measures().map((measure) => measureColumn(traffic, measure)),
    {
      title: t('plots'),
      class: 'number opener',
      cell: (pair) =>
        hasPlots(pair) &&
        html`
          <button
            class="plain"
            aria-expanded=${pair === open}
            onClick=${() => go(here({ plot: pair !== open && keyOf(pair) }), true)}
          >
            ${pair === open ? t('Close') : t('Enlarge')}
          </button>
        `,
    },
  ];
  return html`
    <div class="cards call-table" id=${id}>
      <${Table}
        rows=${pairs.slice(0, shownRows(id))}
        columns=${columns}
        id=${keyOf}
        empty=${empty}
      />
      ${moreButton(id, pairs.length)} ${open && largePlots(open, traffic)}
    </div>
  `;
}

/** @param {ServicePair} pair @param {ServiceTraffic} traffic */
const largePlots = (pair, traffic) => html`
  <h3>${user(pair.Source)}${' → '}${user(pair.Destination)}</h3>
  <div class="plots">
    ${measures().map(
      (measure) => html`
        <${Plot}
          title=${measure.title}
          now=${traffic.Now}
          steps=${stepsOf(pair, traffic, measure)}
          format=${measure.format}
        />
      `,
    )}
  </div>
`;
