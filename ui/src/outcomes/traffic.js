// What has happened to the requests of the last minute, as the cells of a table.
import { html } from '../lib.js';
import { neutral, state } from '../parts/basics.js';
import { number, relative, t, user } from '../text.js';
import { observedCause } from './causes.js';

/** The agent cuts errors at 500 bytes, so this hides nothing. */
const ERROR_CHARS_MAX = 600;

/** @param {ActivityReport[]} reports @returns {Attempts} */
export const totalOf = (reports) => ({
  Attempts: reports.reduce((sum, report) => sum + report.Minute.Attempts, 0),
  Failures: reports.reduce((sum, report) => sum + report.Minute.Failures, 0),
});

/** As in the diagnosis, failing requests are critical if at least half of them fail.
 * @param {ActivityReport[]} reports */
export const severityOf = (reports) =>
  reports.some(({ Failing }) => Failing && 2 * Failing.Recent.Failures >= Failing.Recent.Attempts)
    ? 'critical'
    : 'warning';

/** Failures that the diagnosis does not count as a problem are not an alarm here either.
 * @param {ActivityReport[]} reports */
export function trafficState(reports) {
  const { Attempts, Failures } = totalOf(reports);
  if (reports.some((report) => report.Failing)) return state(severityOf(reports), t('failing'));
  if (!Attempts) return neutral(t('no requests'));
  return Failures ? neutral(t('some errors')) : state('passing', t('working'));
}

/** An error as the part saw it. @param {string | undefined} error */
export const rawError = (error) =>
  error &&
  html`
    <span class="output mono">${user(error, ERROR_CHARS_MAX)}</span>
  `;

/** @param {ActivityReport[]} reports @param {number} ageMs That of the reports themselves. */
function lastFailure(reports, ageMs) {
  const failures = reports.flatMap((report) => report.LastFailure ?? []);
  const [last] = failures.sort((one, other) => one.AgeMs - other.AgeMs);
  return (
    last &&
    html`
      ${observedCause(last.Failure.Cause)}${' '}
      <span class="quiet">(${relative(-(last.AgeMs + ageMs) / 1000)})</span>
      ${rawError(last.Failure.Error)}
    `
  );
}

/** @template {{reports: ActivityReport[], ageMs: number}} Row @returns {Column<Row>[]} */
export const trafficColumns = () => [
  { title: t('requests'), class: 'number', cell: (row) => number(totalOf(row.reports).Attempts) },
  { title: t('errors'), class: 'number', cell: (row) => number(totalOf(row.reports).Failures) },
  { title: t('last error'), class: 'cause', cell: (row) => lastFailure(row.reports, row.ageMs) },
];
