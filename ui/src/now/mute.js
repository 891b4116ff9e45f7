// Muting a problem for a while. It stays in the list, but no longer counts for the verdict.
import { get, send } from '../api.js';
import { author } from '../keys/author.js';
import { html } from '../lib.js';
import { Write } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { toWrite } from '../permissions.js';
import { query } from '../route.js';
import { clock, relative, rich, t, user, visible } from '../text.js';

/** The last is the longest that the API accepts. */
const MUTE_HOURS = [1, 4, 12, 24, 72, 168, 720];
const HOUR_MS = 3_600_000;

/** @param {string} id That of a problem, or a kind. */
const mutePath = (id) => `status/mute${query({ id })}`;

/** @param {Problem} problem @param {View} what */
function askToMute({ ID, Severity }, what) {
  let [hours] = MUTE_HOURS;
  ask({
    title: t('Mute this problem?'),
    body: html`
      <p>${what}</p>
      <p>
        ${t('It stays in the list, but no longer changes the verdict or the exit code of “tribune status”.')}${' '}
        ${Severity === 'warning' && t('If a warning becomes critical, it is no longer muted.')}
      </p>
      <label>
        ${t('Reason')}
        <input required pattern=".*\\S.*" />
      </label>
      <label>
        ${t('Ends')}
        <select
          onChange=${(/** @type {{target: HTMLSelectElement}} */ { target }) => (hours = Number(target.value))}
        >
          ${MUTE_HOURS.map(
            (count) => html`
              <option value=${count}>
                ${t('{when}, at {end}', { when: relative((count * HOUR_MS) / 1000), end: clock(Date.now() + count * HOUR_MS) })}
              </option>
            `,
          )}
        </select>
      </label>
    `,
    button: t('Mute'),
    async run(reason) {
      const body = { Reason: reason.trim(), Duration: `${hours}h` };
      const { data } = await send('PUT', mutePath(ID), { body });
      return t('Muted until {time}.', { time: clock(data.Until) });
    },
  });
}

/** A problem may be muted by itself, with its whole kind, or both. Ending the mute of a kind
 * concerns other problems too, so that asks for a second confirmation.
 * @param {Problem} problem @param {View} what */
const askToUnmute = ({ ID, Kind }, what) =>
  ask({
    title: t('Unmute this problem?'),
    body: html`
      <p>${what}</p>
    `,
    button: t('Unmute'),
    async run() {
      /** @type {{ID: string}[]} */
      const mutes = await get('status/mutes');
      await send('DELETE', mutePath(ID));
      const isKindMuted = ID !== Kind && mutes.some((mute) => mute.ID === Kind);
      return isKindMuted ? askToUnmuteKind(Kind) : t('Done.');
    },
  });

/** @param {string} kind */
const askToUnmuteKind = (kind) =>
  ask({
    title: t('Unmute all problems of the kind {kind}?', { kind: visible(kind) }),
    body: html`
      <p>${t('This problem is still muted, because its whole kind is.')}</p>
    `,
    button: t('Unmute all'),
    run: () => send('DELETE', mutePath(kind)).then(() => t('Done.')),
  });

/** @param {Problem} problem @param {View} what The problem in one sentence. */
export const muteButton = (problem, what) => html`
  <${Write}
    permission=${toWrite('operator')}
    class="plain"
    onClick=${() => (problem.Mute ? askToUnmute : askToMute)(problem, what)}
  >
    ${problem.Mute ? t('Unmute') : t('Mute')}
  <//>
`;

/** Only operators see who has muted a problem, and why. @param {Mute} mute */
export function muteNote({ Reason, Until, By }) {
  const time = clock(Until);
  return html`
    <p class="mute">
      ${By ? rich('Muted by {name} until {time}.', { name: author(By), time }) : t('Muted until {time}.', { time })}${' '}
      ${Reason && rich('Reason: {reason}', { reason: user(Reason, 256) })}
    </p>
  `;
}
