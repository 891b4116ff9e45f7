// One service: for each instance, who gets it, and if not, why not.
import { get, inDatacenter, lacks, onlyAtHome, token } from '../api.js';
import { html, useRef } from '../lib.js';
import { refresh, useLive } from '../live.js';
import {
  Copy,
  Head,
  Write,
  bold,
  dashboard,
  failure,
  loginHint,
  nodeAnchor,
  note,
  refusal,
  since,
  state,
  tagList,
} from '../parts/basics.js';
import { Field, PAGE_ROWS, offset, pager, share, sum, useKeptFocus } from '../parts/table.js';
import {
  go,
  here,
  isAway,
  named,
  param,
  query,
  route,
  serviceLink,
  settings,
  shownDatacenter,
} from '../route.js';
import { clock, relative, rich, seconds, t, user } from '../text.js';
import { deregister, drain, maintain } from '../pages/actions.js';
import { whyOut } from '../pages/balancers.js';
import { ServicePlot } from '../pages/trends.js';

const OUTPUT_CHARS_MAX = 8000;
/** The shortest and the longest time between two questions for the runs of another agent. */
const RUNS_PACE_MS_MIN = 10_000;
const RUNS_PACE_MS_MAX = 60_000;

/** @param {{name: string}} props */
export function ServicePage({ name }) {
  // Consul's link to an instance is services/NAME/instances/NODE/ID.
  const [, , node = param('node'), id = param('id')] = route.value.rest;
  const narrowed = { node, 'service-id': id, tag: param('tag') };
  /** @type {[Loaded<Why>, Loaded<Page<Instance>>, Loaded<Page<Check>>] | Loaded<any>[]} */
  const [why, all, failing] = useLive(
    [
      named('agent/why/service', name, { ...narrowed, limit: PAGE_ROWS, offset: offset() || null }),
      `list/instances${query({ service: name, limit: 0 })}`,
      `list/checks${query({ service: name, node, status: 'failing', limit: 2 * PAGE_ROWS })}`,
    ],
    true,
    `service:${name}`,
  );
  useKeptFocus();
  const data = /** @type {Why | undefined} */ (why.data);
  const counts = all.data?.Counts;
  return html`
    <${Head}
      title=${name}
      note=${
        counts &&
        sum(counts) > 0 && [
          t('{n} of {total} instances pass', { n: counts.Passing, total: sum(counts) }),
          share(counts),
        ]
      }
    >
      ${dashboard('service', name)}
      <${Field} name="tag" label=${t('Explain a query for a tag')} />
    <//>
    ${refusal(why)} ${data && !data.Known && unknown(data)}
    ${
      (node || id) &&
      html`
        <p><a href=${serviceLink(name)}>${t('Show all instances')}</a></p>
      `
    }
    <ul class="instances">
      ${data?.Instances.map(
        (it) => html`
          <${InstanceCard}
            key=${`${it.Node}/${it.ID}`}
            service=${name}
            instance=${it}
            why=${data}
            at=${why.at}
            failing=${failing.data?.Rows ?? []}
          />
        `,
      )}
    </ul>
    ${data && pager(data.Total, data.Instances.length)}
    ${
      data &&
      html`
        <${ServicePlot} key=${name} name=${name} />
      `
    }
    <h2>${t('Ask as a client does')}</h2>
    ${commands(name)}
  `;
}

/** @param {Why} why */
const unknown = ({ Nearest, Removed }) => html`
  <div class="notice warning">
    <p>${t('No instance is registered under this name, so it is not in DNS.')}</p>
    ${
      Removed &&
      html`
        <p>
          ${rich('{id} was removed {when}: its check {check} was critical for too long.', {
            id: user(Removed.ID),
            check: user(Removed.CheckID),
            when: relative(-seconds(Removed.Ago)),
          })}
        </p>
      `
    }
    ${
      Nearest.length > 0 &&
      html`
        <p>
          ${t('Similar names:')}${Nearest.map((it) => [
            ' ',
            html`
              <a href=${serviceLink(it)}>${user(it)}</a>
            `,
          ])}
        </p>
      `
    }
    ${loginHint()}
  </div>
`;

/** @param {string} name */
function commands(name) {
  const quoted = (/** @type {string} */ text) =>
    /^[\w.][\w.-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
  const tag = param('tag');
  const host = location.hostname.replace(/[[\]]/g, '');
  const dnsName = quoted(
    [tag, name, 'service', isAway && shownDatacenter, settings.domain].filter(Boolean).join('.'),
  );
  const path = `health/service/${encodeURIComponent(name)}${query({ passing: 'true', tag })}`;
  const url = location.origin + settings.api + inDatacenter(path);
  const header = settings.hasAcl ? ' -H "X-Consul-Token: $CONSUL_HTTP_TOKEN"' : '';
  return html`
    ${
      settings.dnsPort > 0 &&
      html`
        <${Copy}
          text=${`dig @${host} -p ${settings.dnsPort} ${/^'[-+@]/.test(dnsName) ? '-q ' : ''}${dnsName} SRV`}
        />
      `
    }
    <${Copy} text=${`curl${header} ${quoted(url)}`} />
  `;
}

/** @param {Reason} reason @param {WhyInstance} instance @param {Check[]} failing */
function explain(
  { Kind, CheckID, Notes = '', Status = '', Tag = '', Why = '' },
  instance,
  failing,
) {
  const check = instance.Checks.find((it) => it.CheckID === CheckID);
  const listed = failing.find((it) => it.CheckID === CheckID && it.Node === instance.Node);
  const values = { name: bold(check?.Name ?? Tag), status: state(Status), notes: user(Notes) };
  if (Kind === 'node-maintenance') return rich('Its node is in maintenance. {notes}', values);
  if (Kind === 'service-maintenance') return rich('It is in maintenance. {notes}', values);
  if (Kind === 'missing-tag') return rich('It lacks the tag {name}.', values);
  if (Kind === 'not-in-catalog') return t('Its agent has not written it to the catalog yet.');
  if (!check) return user(Why, 400);
  if (check.CheckID.startsWith('_service_drain:')) return t('It is drained.');
  return html`
    ${Kind === 'node-check' ? rich('The check {name} of its node is {status}', values) : rich('Its check {name} is {status}', values)}
    <span class="quiet">${' '}${listed && since(listed)}</span>
    <span class="output mono">${user(check.Output || t('no output yet'), 300)}</span>
  `;
}

/** @param {{service: string, instance: WhyInstance, why: Why, at: number, failing: Check[]}} props */
function InstanceCard({ service, instance, why, at, failing }) {
  const { Node, ID, Address, Port, DNS, Passing } = instance;
  const key = `${Node}/${ID}`;
  const isOpen = param('open') ? param('open') === key : why.Instances.length === 1;
  const balanced =
    why.Balancers?.flatMap(({ Listen, Instances }) =>
      Instances.filter((it) => it.Node === Node && it.ID === ID).map((it) => ({ Listen, ...it })),
    ) ?? [];
  const reasons = new Map(
    [...DNS.Reasons, ...Passing.Reasons].map((it) => [JSON.stringify(it), it]),
  );
  const lines = [
    ...[...reasons.values()].slice(0, 10).map((it) => explain(it, instance, failing)),
    ...[...(DNS.Notes ?? []), ...(Passing.Notes ?? [])].map((note) => user(note, 400)),
    ...balanced
      .filter((it) => it.Out && !reasons.size)
      .map((it) => [`${it.Listen}: `, whyOut(it, at)]),
  ];
  /** @param {boolean} isIn @param {string} yes @param {string} no */
  const verdict = (isIn, yes, no) => (isIn ? state('passing', yes) : state('critical', no));
  return html`
    <li>
      <div class="summary">
        <div>
          <b>${user(ID)}</b>
          ${' '}${tagList(instance.Tags)}
          <br />
          ${nodeAnchor(Node)}
          <span class="mono quiet">
            ${' '}${user(Address.includes(':') ? `[${Address}]` : Address)}${Port > 0 && `:${Port}`}
          </span>
        </div>
        ${verdict(DNS.In, t('in DNS'), t('not in DNS'))}
        <span title="/v1/health/service?passing">
          ${verdict(Passing.In, t('in health reads'), t('not in health reads'))}
        </span>
        ${
          why.Balancers
            ? verdict(
                balanced.some((it) => !it.Out),
                t('in the load balancer'),
                t('not in the load balancer'),
              )
            : html`
                <span class="quiet">
                  ${!isAway && (lacks('agent:read') ? t('load balancers need agent:read') : t('no load balancer here'))}
                </span>
              `
        }
        <button
          aria-expanded=${isOpen}
          onClick=${() => go(here({ open: isOpen ? 'none' : key }), true)}
        >
          ${t('Checks and actions')}
        </button>
      </div>
      ${
        lines.length > 0 &&
        html`
          <ul class="reasons">
            ${lines.map(
              (line) => html`
                <li>${line}</li>
              `,
            )}
          </ul>
        `
      }
      ${
        isOpen &&
        html`
          <${Details} service=${service} instance=${instance} at=${at} />
        `
      }
    </li>
  `;
}

/** Only the agent that runs a check knows its runs. To ask it costs an event to all agents, so it is
 * asked again only once a run is due.
 * @param {string | false} path
 * @returns {[Loaded<Record<string, Runs>>, () => void]} The runs, and a function that asks now. */
function useRemoteRuns(path) {
  const last = useRef({ dueAt: 0, token: '', answer: Promise.resolve({}) });
  async function load(/** @type {string} */ from) {
    /** @type {Record<string, Runs>} */
    const data = await get(from);
    const waits = Object.values(data).map(({ RunningFor, NextDueIn, ExpiresIn }) =>
      RunningFor ? '0s' : (NextDueIn ?? ExpiresIn),
    );
    const waitsMs = waits.map((wait) => (wait ? seconds(wait) * 1000 : RUNS_PACE_MS_MAX));
    const wait = Math.max(RUNS_PACE_MS_MIN, Math.min(RUNS_PACE_MS_MAX, ...waitsMs));
    last.current.dueAt = Date.now() + wait;
    return { data, at: Date.now() };
  }
  function ask() {
    if (path && (Date.now() >= last.current.dueAt || last.current.token !== token.peek())) {
      // An error stays until the agent is asked again, which is as soon as that is allowed.
      const dueAt = Date.now() + RUNS_PACE_MS_MIN;
      last.current = { dueAt, token: token.peek(), answer: load(path) };
    }
    return last.current.answer;
  }
  const [{ data, error }] = useLive([!!path && ask], false);
  const askNow = () => {
    last.current.dueAt = 0;
    refresh();
  };
  return [{ ...data, error }, askNow];
}

/** @param {{service: string, instance: WhyInstance, at: number}} props */
function Details({ service, instance: { Node, ID, Checks }, at }) {
  const has = (/** @type {string} */ id) => Checks.some((it) => it.CheckID === id);
  const [isOut, isDrained] = [has(`_service_maintenance:${ID}`), has(`_service_drain:${ID}`)];
  const target = { node: Node, service, id: ID };
  const isRemote =
    !isAway &&
    Node !== settings.node &&
    Checks.some((it) => it.CheckID === 'serfHealth' && it.Status === 'passing');
  const isOwn = service === 'consul';
  const [remote, load] = useRemoteRuns(
    isRemote && !isOwn && named('node/runs', Node, { 'service-id': ID }),
  );
  return html`
    <div class="details">
      ${Checks.slice(0, 100).map(
        (check) => html`
          <div key=${check.CheckID} class="check">
            ${state(check.Status)}
            <div>
              <b>${user(check.Name)}</b>
              <span class="quiet">
                ${' '}${!check.ServiceID && `${t('of the node')} `}
                ${check.Runs ? runs(check.Runs, at) : runs(remote.data?.[check.CheckID], remote.at)}
              </span>
              <span class="output mono">
                ${user(check.Output || check.Notes, OUTPUT_CHARS_MAX)}
              </span>
            </div>
          </div>
        `,
      )}
      ${
        !Checks.length &&
        html`
          <p class="quiet">${t('It has no checks, so it always passes.')}</p>
        `
      }
      ${failure(remote.error)}${note(isAway && !isOwn && !settings.isReadOnly && onlyAtHome())}
      ${
        !isOwn &&
        !isAway &&
        html`
          <div class="actions">
            ${
              isRemote &&
              html`
                <button onClick=${load}>${t('Refresh')}</button>
              `
            }
            <${Write} onClick=${() => maintain(target, !isOut)}>
              ${isOut ? t('End maintenance') : t('Maintenance')}
            <//>
            <${Write} onClick=${() => drain(target, !isDrained)}>
              ${isDrained ? t('End drain') : t('Drain')}
            <//>
            <${Write} class="danger" onClick=${() => deregister(target)}>${t('Deregister')}<//>
          </div>
        `
      }
    </div>
  `;
}

/** @param {Runs | undefined} all @param {number} at When the agent answered. */
function runs(all, at = 0) {
  const time = (/** @type {string} */ duration, sign = 1) => ({
    time: clock(at + sign * seconds(duration) * 1000),
  });
  return (
    all &&
    [
      all.Last && t('last run {time}', time(all.Last.Ago, -1)),
      all.NextDueIn && t('next run {time}', time(all.NextDueIn)),
      all.ExpiresIn && seconds(all.ExpiresIn) < 1e9 && t('expires {time}', time(all.ExpiresIn)),
      all.DampedFor && t('flapping, held until {time}', time(all.DampedFor)),
      all.RemovalIn && t('the instance is removed {time}', time(all.RemovalIn)),
    ]
      .filter(Boolean)
      .join(' · ')
  );
}
