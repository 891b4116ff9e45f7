// All about one instance: its registration, its checks, and what can be done to it.
import { get, onlyAtHome, token } from '../api.js';
import { html, useRef } from '../lib.js';
import { refresh, useLive } from '../live.js';
import { deregister, drain, maintain } from '../pages/actions.js';
import { Write, facts, failure, note, state } from '../parts/basics.js';
import { hasOwnCheck } from '../parts/checked.js';
import { pendingState } from '../parts/pending.js';
import { canWrite, toWrite } from '../permissions.js';
import { isAway, named, serviceLink, settings } from '../route.js';
import { clock, seconds, t, user } from '../text.js';
import { joined } from './matches.js';

const OUTPUT_CHARS_MAX = 8000;
const CHECKS_MAX = 100;
const TAGS_MAX = 200;
/** The limit of the API. */
const META_VALUE_CHARS_MAX = 512;
/** The shortest and the longest time between two questions for the runs of another agent. */
const RUNS_PACE_MS_MIN = 10_000;
const RUNS_PACE_MS_MAX = 60_000;

/** @param {{service: string, instance: WhyInstance, at: number,
 *   pending: import('../parts/pending.js').PendingChecks}} props */
export function Details({ service, instance, pending, at }) {
  const { Node, ID, Checks } = instance;
  const has = (/** @type {string} */ id) => Checks.some((it) => it.CheckID === id);
  const [isOut, isDrained] = [has(`_service_maintenance:${ID}`), has(`_service_drain:${ID}`)];
  const target = { node: Node, service, id: ID };
  const permission = toWrite('service', service);
  const isRemote =
    !isAway &&
    Node !== settings.node &&
    Checks.some((it) => it.CheckID === 'serfHealth' && it.Status === 'passing');
  const isOwn = service === 'consul';
  const [remote, load] = useRemoteRuns(
    isRemote && !isOwn && named('node/runs', Node, { 'service-id': ID }),
  );
  return html`
    <div class="instance-details">
      ${registration(instance, pending)}
      ${Checks.slice(0, CHECKS_MAX).map((check) =>
        checkLine(
          check,
          pending.has({ ...check, Node }) ? pendingState() : state(check.Status),
          check.Runs ? runs(check.Runs, at) : runs(remote.data?.[check.CheckID], remote.at),
        ),
      )}
      ${note(Checks.length > CHECKS_MAX && t('and {n} more', { n: Checks.length - CHECKS_MAX }))}
      ${note(!hasOwnCheck(ID, Checks) && t('It has no check of its own, so it passes even if it is down. Add a check block to its registration.'))}
      ${failure(remote.error)}${note(isAway && !isOwn && canWrite(permission) && onlyAtHome())}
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
            <${Write} permission=${permission} onClick=${() => maintain(target, !isOut)}>
              ${isOut ? t('End maintenance') : t('Maintenance')}
            <//>
            <${Write} permission=${permission} onClick=${() => drain(target, !isDrained)}>
              ${isDrained ? t('End drain') : t('Drain')}
            <//>
            <${Write} permission=${permission} class="danger" onClick=${() => deregister(target)}>
              ${t('Deregister')}
            <//>
          </div>
        `
      }
    </div>
  `;
}

/** @param {WhyInstance} instance */
export const sidecarAnchor = ({ Node, Sidecar }) =>
  Sidecar &&
  html`
    <a href=${serviceLink(Sidecar.Service, { node: Node, id: Sidecar.ID })}>${user(Sidecar.ID)}</a>
  `;

/** @param {WhyInstance} instance @param {import('../parts/pending.js').PendingChecks} pending */
function registration(instance, pending) {
  const { Tags, Meta, Weights, Zone, Region, Kind, Sidecar } = instance;
  const meta = Object.entries(Meta ?? {}).map(
    ([key, value]) => html`
      <span class="note mono">${user(key)}${' = '}${user(value, META_VALUE_CHARS_MAX)}</span>
    `,
  );
  const tags = [
    ...Tags.slice(0, TAGS_MAX).map((tag) => user(tag)),
    Tags.length > TAGS_MAX && t('and {n} more', { n: Tags.length - TAGS_MAX }),
  ];
  return facts([
    [t('metadata'), meta.length > 0 && meta],
    [t('tags'), Tags.length > 0 && joined(tags, ', ')],
    [
      t('weights'),
      Weights &&
        t('{passing} while it passes, {warning} with a warning', {
          passing: Weights.Passing,
          warning: Weights.Warning,
        }),
    ],
    [t('region'), Region && user(Region)],
    [t('zone'), Zone && user(Zone)],
    [t('type'), Kind && user(Kind)],
    [
      t('sidecar'),
      Sidecar &&
        joined([
          sidecarAnchor(instance),
          t('port {port}', { port: String(Sidecar.Port) }),
          pending.hasSidecarOf(instance) ? pendingState() : state(Sidecar.Status),
        ]),
    ],
  ]);
}

/** @param {WhyCheck} check @param {View} shownState @param {View} times */
const checkLine = ({ CheckID, Name, ServiceID, Output, Notes }, shownState, times) => html`
  <div key=${CheckID} class="instance-check">
    ${shownState}
    <div>
      <b>${user(Name)}</b>
      <span class="quiet">${' '}${!ServiceID && `${t('of the node')} `}${times}</span>
      ${
        Notes &&
        html`
          <span class="output">${user(Notes, OUTPUT_CHARS_MAX)}</span>
        `
      }
      <span class="output mono">${user(Output, OUTPUT_CHARS_MAX)}</span>
    </div>
  </div>
`;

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
