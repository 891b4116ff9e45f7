// The list of problems: for each its cause, what follows from it, and the next step.
import { html, useState } from '../lib.js';
import { MANUAL } from '../manual.js';
import { partName } from '../outcomes/causes.js';
import { rawError } from '../outcomes/traffic.js';
import { Copy, neutral, nodeAnchor, state } from '../parts/basics.js';
import { Help } from '../parts/help.js';
import { serviceLink } from '../route.js';
import { clock, t, user } from '../text.js';
import { copyName } from './fixed-texts.js';
import { wordingOf } from './kinds.js';
import { muteButton, muteNote } from './mute.js';
import { nameList } from './names.js';
import { explain } from './reasons.js';

/** Of each kind, until the reader asks for all, so that no kind pushes the others out of sight. */
const SHOWN_MAX = 5;
const CAUSE_CHARS_MAX = 1000;

/** @param {{diagnosis: Diagnosis}} props */
export function Problems({ diagnosis: { Problems: all, Total } }) {
  const [showsAll, setShowsAll] = useState(false);
  /** @type {Map<string, number>} */
  const counts = new Map();
  const shown = all.filter(({ Kind, Mute }) => {
    const group = `${Kind} ${!!Mute}`;
    const count = (counts.get(group) ?? 0) + 1;
    counts.set(group, count);
    return showsAll || count <= SHOWN_MAX;
  });
  const n = Total - shown.length;
  return html`
    <ul class="problems">
      ${shown.map(entry)}
    </ul>
    ${
      n > 0 &&
      html`
        <p class="more-problems quiet">
          ${t('{n} more problem is of the same kind.|{n} more problems are of the same kinds.', { n })}
          ${
            shown.length < all.length &&
            html`
              <button type="button" onClick=${() => setShowsAll(true)}>${t('Show more')}</button>
            `
          }
        </p>
      `
    }
  `;
}

/** @param {Problem} problem */
function entry(problem) {
  const { what, href } = wordingOf(problem);
  const explained = explain(problem);
  const { why, next } = explained ?? {
    why: user(problem.Cause, CAUSE_CHARS_MAX),
    next: user(problem.NextStep, CAUSE_CHARS_MAX),
  };
  const calls =
    (problem.CallsReason && explain(problem, problem.CallsReason)?.why) ??
    (problem.Calls && user(problem.Calls, CAUSE_CHARS_MAX));
  return html`
    <li
      key=${problem.ID}
      class=${problem.Mute ? 'neutral' : problem.Severity}
      data-id=${problem.ID}
    >
      ${problem.Mute ? neutral(t('muted')) : state(problem.Severity)}
      <div>
        <p class="what">${what}</p>
        ${problem.Mute && muteNote(problem.Mute)}
        ${[why, explained && rawError(problem.Error), calls].map(
          (line) =>
            line &&
            html`
              <p class="quiet">${line}</p>
            `,
        )}
        ${details(problem)}
        <p class="next">${next}</p>
        ${
          problem.Command &&
          html`
            <${Copy} text=${problem.Command} />
          `
        }
        <${Help} label=${t('About this problem')} page=${MANUAL.problems} heading=${problem.Kind} />
      </div>
      <div class="problem-actions">
        ${
          href &&
          html`
            <a href=${href}>${t('Show why')}</a>
          `
        }
        ${muteButton(problem, what)}
      </div>
    </li>
  `;
}

/** @param {string} name */
const serviceAnchor = (name) => html`
  <a href=${serviceLink(name)}>${user(name, 60)}</a>
`;

/** Its own requests, or those that it explains. @param {Problem} problem */
function failingRequests({ Attempts = 0, Failures = 0, Requests = [] }) {
  const folded = Requests.map(({ Part, Service, Attempts: total, Failures: n }, at) => [
    at > 0 && '; ',
    Service && [serviceAnchor(Service), ', '],
    partName(Part),
    ': ',
    t('{n} of {total}', { n: n ?? 0, total: total ?? 0 }),
  ]);
  if (folded.length > 0) return folded;
  return Attempts > 1 && t('{n} of {total} attempts', { n: Failures, total: Attempts });
}

/** @param {Problem} problem */
function details(problem) {
  const { Since, IsFlapping, Service, Nodes, Unavailable, Affected, Callers, Copies } = problem;
  const ofCallers = problem.Kind === 'calls-denied' ? t('Denied callers') : t('Calls fail from');
  /** @type {[string, View][]} */
  const rows = [
    [t('Began'), Since && [clock(Since), IsFlapping && `, ${t('flapping')}`]],
    [t('Failing now'), failingRequests(problem)],
    [t('On nodes'), Nodes && Nodes.Count > 1 && nameList(Nodes, nodeAnchor)],
    // The first line of a service's problem says that it is down.
    [t('Takes down'), !Service && Unavailable && nameList(Unavailable, serviceAnchor)],
    [t('Also affects'), Affected && nameList(Affected, serviceAnchor)],
    [ofCallers, Callers && nameList(Callers, serviceAnchor)],
    [t('Affected copies'), Copies && nameList(Copies, copyName)],
  ];
  return html`
    <p class="effects">
      ${rows.map(
        ([label, value]) =>
          value &&
          html`
            <span>
              <span class="quiet">${label}</span>
              ${' '}${value}
            </span>
          `,
      )}
    </p>
  `;
}
