// The list of problems: for each its cause, what follows from it, and the next step.
import { html, useState } from '../lib.js';
import { MANUAL } from '../manual.js';
import { Copy, nodeAnchor, state } from '../parts/basics.js';
import { Help } from '../parts/help.js';
import { serviceLink } from '../route.js';
import { clock, t, user } from '../text.js';
import { translatedCause, translatedOutput, useCauseTranslations } from './causes.js';
import { nameList, wordingOf } from './kinds.js';

/** Of each kind, until the reader asks for all, so that no kind pushes the others out of sight. */
const SHOWN_MAX = 5;

/** @param {{diagnosis: Diagnosis}} props */
export function Problems({ diagnosis: { Problems: all, Total } }) {
  const [showsAll, setShowsAll] = useState(false);
  useCauseTranslations();
  /** @type {Map<string, number>} */
  const counts = new Map();
  const shown = all.filter(({ Kind }) => {
    const count = (counts.get(Kind) ?? 0) + 1;
    counts.set(Kind, count);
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
  const { what, why = translatedCause(problem.Cause), next, href } = wordingOf(problem);
  return html`
    <li key=${problem.ID} class=${problem.Severity} data-id=${problem.ID}>
      ${state(problem.Severity)}
      <div>
        <p class="what">${what}</p>
        <p class="quiet">${why}</p>
        ${
          problem.Calls &&
          html`
            <p class="quiet">${translatedCause(problem.Calls)}</p>
          `
        }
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
      ${
        href &&
        html`
          <a href=${href}>${t('Show why')}</a>
        `
      }
    </li>
  `;
}

/** @param {string} name */
const serviceAnchor = (name) => html`
  <a href=${serviceLink(name)}>${user(name, 60)}</a>
`;

/** @param {Problem} problem */
function details(problem) {
  const { Since, IsFlapping, Service, Nodes, Unavailable, Affected, Callers, Copies } = problem;
  const ofCallers = problem.Kind === 'calls-denied' ? t('Denied callers') : t('Calls fail from');
  /** @type {[string, View][]} */
  const rows = [
    [t('Began'), Since && [clock(Since), IsFlapping && `, ${t('flapping')}`]],
    [t('On nodes'), Nodes && Nodes.Count > 1 && nameList(Nodes, nodeAnchor)],
    // The first line of a service's problem says that it is down.
    [t('Takes down'), !Service && Unavailable && nameList(Unavailable, serviceAnchor)],
    [t('Also affects'), Affected && nameList(Affected, serviceAnchor)],
    [ofCallers, Callers && nameList(Callers, serviceAnchor)],
    [t('Affected copies'), Copies && nameList(Copies, (name) => translatedOutput(name, 60))],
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
