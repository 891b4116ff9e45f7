// All datacenters as a picture and as a table, and the tests of the links to one of them.
import { get } from '../api.js';
import { html, useEffect, useRef, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Head, failure, note, refusal, state } from '../parts/basics.js';
import { shorten } from '../parts/drawing.js';
import { Table } from '../parts/table.js';
import { home, linkIn } from '../route.js';
import { clock, duration, rich, t, user, visible } from '../text.js';

/** A copy that is further behind gets a warning. */
const LAG_MS_MAX = 10_000;
const CAUSES_MAX = 3;
/** From good to bad. */
const LINK_STATES = ['unused', 'ok', 'untested', 'broken'];
const SHAPES = { passing: '●', warning: '▲', critical: '◆' };
const [BOX_WIDTH, BOX_HEIGHT] = [136, 76];

/** @param {Datacenter} row */
const isSilent = (row) => row.ErrorCode === 'no-answer';

/** Gossip counts a server as alive for a while after it has stopped answering.
 * @param {Datacenter} row */
const serverCounts = (row) => ({ n: isSilent(row) ? 0 : row.AliveServers, total: row.Servers });

/** @param {Datacenter} row @returns {[Health, string]} */
function healthOf(row) {
  const { Report, Servers, AliveServers } = row;
  if (!Report) return isSilent(row) ? ['critical', t('no answer')] : ['warning', t('unknown')];
  if (!Report.HasLeader) return ['critical', t('no leader')];
  return AliveServers < Servers ? ['warning', t('degraded')] : ['passing', t('healthy')];
}

/** @param {Datacenter} row */
const roundTripOf = (row) =>
  row.RoundTripMs !== null && !isSilent(row) && duration(row.RoundTripMs);

/** The worst of some copies. @param {Replication[]} copies @returns {[Health, string]} */
function lagOf(copies, isShort = false) {
  const lag = Math.max(...copies.map((it) => it.LagMs));
  const time = duration(lag);
  const text = lag ? (isShort ? time : t('{time} behind', { time })) : t('current');
  if (copies.some((it) => it.Error)) return ['critical', lag ? text : t('failed')];
  return [lag > LAG_MS_MAX ? 'warning' : 'passing', text];
}

/** The datacenters stand in a row, or in a column if the window is too narrow. Arrows on one side
 * show replication, and lines on the other side the round-trip times.
 * @param {{all: Datacenter[]}} props */
function Picture({ all }) {
  const [room, setRoom] = useState(innerWidth);
  useEffect(() => {
    const measure = () => setRoom(innerWidth);
    addEventListener('resize', measure);
    return () => removeEventListener('resize', measure);
  }, []);
  const share = (Math.min(room, 1280) - 80) / all.length;
  const isRow = share > BOX_WIDTH + 24;
  const [step, half] = isRow ? [Math.min(share, 300), BOX_HEIGHT / 2] : [104, BOX_WIDTH / 2];
  /** @param {number} along @param {number} across Negative on the side of the arrows. */
  const point = (along, across) => (isRow ? [along, across] : [-across, along]);
  const lane = isRow ? 24 : Math.min(28, room / 5 / all.length);
  const arrows = all.flatMap(({ Report }, to) =>
    all.flatMap(({ Name }, from) => {
      const copies = Report?.Replication.filter((it) => it.Source === Name) ?? [];
      if (!copies.length || from === to) return [];
      // A longer arrow reaches further out. One that points back runs inside its opposite.
      const depth = 44 + lane * (2 * Math.abs(to - from) - (from < to ? 1 : 2));
      const inset = from < to ? 10 : -26;
      const [start, end] = [from * step + inset, to * step - inset];
      const at = (/** @type {number} */ along, out = 0) => point(along, -half - 2 - out);
      const curve = `M${at(start)}C${at(start, depth / 0.75)} ${at(end, depth / 0.75)} ${at(end)}`;
      const path = `${curve}M${at(end - 5, 8)}L${at(end)} ${at(end + 5, 8)}`;
      return {
        path,
        depth,
        label: at(start + (end - start) * 0.6, depth),
        words: lagOf(copies, true),
      };
    }),
  );
  const bus = half + (isRow ? 44 : 72);
  const stops = all.map((_, place) => `M${point(place * step, half)}L${point(place * step, bus)}`);
  const before = half + Math.max(4, ...arrows.map((it) => it.depth + (isRow ? 12 : 32)));
  const after = (all.length > 1 ? bus : half) + 4;
  const [width, height] = point(all.length * step, before + after).map(Math.abs);
  const corner = point(-step / 2, isRow ? -before : after);
  return html`
    <figure class="map">
      <svg
        role="img"
        aria-label=${t('A map of the datacenters. The table below has the same facts.')}
        width=${width}
        viewBox="${corner} ${width} ${height}"
      >
        ${
          all.length > 1 &&
          html`
            <path class="times" d="${stops.join('')}L${point(0, bus)}" />
          `
        }
        ${arrows.map(
          (it) => html`
            <path class=${it.words[0]} d=${it.path} />
          `,
        )}
        ${arrows.map(
          ({ label, words: [status, text] }) => html`
            <text class="lag ${status}" x=${label[0]} y=${label[1]}>${SHAPES[status]} ${text}</text>
          `,
        )}
        ${all.map((row, place) => {
          const [status, word] = healthOf(row);
          const [x, y] = point(place * step, (half + bus) / 2);
          return html`
            <text class="lag" x=${x} y=${y}>${roundTripOf(row)}</text>
            <g class=${status} transform="translate(${point(place * step, 0)})">
              <title>${visible(row.Name)}</title>
              <rect
                x=${-BOX_WIDTH / 2}
                y=${-BOX_HEIGHT / 2}
                width=${BOX_WIDTH}
                height=${BOX_HEIGHT}
                rx="8"
              />
              <text class="name" y="-20">${shorten(row.Name, BOX_WIDTH - 12)}</text>
              <text class="health">${SHAPES[status]} ${word}</text>
              <text y="20">
                ${row.Servers > 0 && t('{n} of {total} servers', serverCounts(row))}
              </text>
            </g>
          `;
        })}
      </svg>
      <figcaption class="quiet">
        ${
          all.length > 1
            ? t(
                'Arrows lead from a source to its copy, and show the lag. Dashed lines show the round-trip time from {name}.',
                { name: home },
              )
            : t('No other datacenter has joined.')
        }
      </figcaption>
    </figure>
  `;
}

/** The worst result of each link in each direction. @param {LinkTest[]} tests */
function results(tests) {
  /** @type {Record<string, View>} */
  const words = {
    unused: note(t('not used')),
    ok: state('passing', t('working')),
    untested: state('warning', t('not tested')),
    broken: state('critical', t('broken')),
  };
  const links = {
    gossip: t('gossip'),
    port: t('server port'),
    tls: t('TLS name'),
    key: t('gossip key'),
    primary: t('primary'),
    token: t('token'),
    replication: t('replication'),
  };
  return [...new Map(tests.map((it) => [it.From, it.To]))].map(([from, to]) => {
    const shown = new Set();
    const rows = Object.entries(links).flatMap(([link, name]) => {
      const own = tests.filter((it) => it.From === from && it.Link === link);
      const worst = LINK_STATES.filter((rank) => own.some((it) => it.State === rank)).pop();
      if (!worst) return [];
      const causes = own
        .filter((it) => it.State === worst && LINK_STATES.indexOf(worst) > 1)
        // The same cause keeps several links from being tested.
        .filter((it) => !shown.has(it.Detail) && shown.add(it.Detail));
      return html`
        <tr>
          <th scope="row">${name}</th>
          <td>${words[worst]}${causes.slice(0, CAUSES_MAX).map((it) => note(it.Detail))}</td>
        </tr>
      `;
    });
    return html`
      <table>
        <caption>${visible(t('From {from} to {to}', { from, to }))}</caption>
        <tbody>${rows}</tbody>
      </table>
    `;
  });
}

/** @param {LinkTest[]} tests */
function verdictOf(tests) {
  const states = tests.map((test) => test.State);
  if (states.includes('broken')) return state('critical', t('Some links are broken.'));
  return states.includes('untested')
    ? state('warning', t('Some links could not be tested.'))
    : state('passing', t('No link is broken.'));
}

/** @param {{name: string}} props */
function LinkTests({ name }) {
  const heading = useRef(/** @type {HTMLElement | null} */ (null));
  const [{ data, error, at }, setLoaded] = useState(/** @type {Loaded<LinkTest[]>} */ ({}));
  useEffect(() => {
    heading.current?.focus();
    get(`operator/datacenter/${encodeURIComponent(name)}`).then(
      (data) => setLoaded({ data, at: Date.now() }),
      (error) => setLoaded({ error }),
    );
  }, []);
  useEffect(
    () => heading.current?.parentElement?.scrollIntoView({ block: 'nearest' }),
    [data, error],
  );
  return html`
    <section>
      <h2 ref=${heading} tabindex="-1">
        ${user(t('Links between {home} and {name}', { home, name }))}
      </h2>
      <p role="status">
        ${
          at
            ? [verdictOf(data ?? []), ' ', t('Tested at {time}.', { time: clock(at) })]
            : !error && t('Working…')
        }
      </p>
      ${failure(error)}
      <div class="links">${data && results(data)}</div>
    </section>
  `;
}

export function DatacentersPage() {
  /** @type {Loaded<Datacenter[]>[]} */
  const [{ data: found, error }] = useLive(['operator/datacenters']);
  // The order of the agent follows the round-trip times, which change.
  const data = found && [
    found[0],
    ...found.slice(1).sort((one, other) => one.Name.localeCompare(other.Name)),
  ];
  const [tested, setTested] = useState({ name: '' });
  const owners = data?.filter((it) => it.Report?.Primary) ?? [];
  const primaries = new Set(owners.map((it) => it.Report?.Primary));
  /** @type {Column<Datacenter>[]} */
  const columns = [
    {
      title: t('name'),
      cell: ({ Name, Report }) => [
        html`
          <a href=${linkIn(Name)}>${user(Name)}</a>
        `,
        note(Name === home && t('this agent')),
        note(Report?.Primary === Name && t('primary')),
      ],
    },
    { title: t('health'), cell: (row) => [state(...healthOf(row)), note(row.Error)] },
    {
      title: t('servers'),
      class: 'number',
      cell: (row) => (row.Servers ? t('{n} of {total}', serverCounts(row)) : '–'),
    },
    {
      title: t('round trip'),
      class: 'number',
      cell: (row) => roundTripOf(row) || '–',
    },
    {
      title: t('replication'),
      class: 'cause',
      cell: ({ Report }) => [
        Report?.Replication.map(
          (it) => html`
            <div>
              ${rich('{what} from {source}:', {
                what: it.Prefix ? user(it.Prefix) : t('tokens and policies'),
                source: user(it.Source),
              })}${' '}${state(...lagOf([it]))}${note(it.Error)}
            </div>
          `,
        ),
        note(Report?.Incomplete && t('Access control hides some prefixes.')),
      ],
    },
    {
      title: t('links'),
      class: 'number',
      cell: ({ Name }) =>
        Name !== home &&
        html`
          <button
            aria-label="${t('Test links')}: ${visible(Name)}"
            onClick=${() => setTested({ name: Name })}
          >
            ${t('Test links')}
          </button>
        `,
    },
  ];
  return html`
    <${Head} title=${t('Datacenters')} note=${data?.length} />
    ${refusal({ error })}
    ${
      primaries.size > 1 &&
      html`
        <p class="notice warning">
          ${t('These datacenters name different primaries, so they do not all share tokens and policies.')}
          ${owners.map((it) => note(t('The primary of {name} is {primary}.', { name: it.Name, primary: it.Report?.Primary ?? '' })))}
        </p>
      `
    }
    ${
      data &&
      html`
        <${Picture} all=${data} />
      `
    }
    <div class="cards">
      <${Table} rows=${data} columns=${columns} id=${(/** @type {Datacenter} */ row) => row.Name} />
    </div>
    ${
      tested.name &&
      html`
        <${LinkTests} key=${tested} name=${tested.name} />
      `
    }
  `;
}
