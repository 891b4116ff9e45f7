// What the diagnosis could not check, and why.
import { html } from '../lib.js';
import { loginHint } from '../parts/basics.js';
import { isChinese, rich, t, user } from '../text.js';

/** @param {{gaps: Unchecked[]}} props */
export const UncheckedAreas = ({ gaps }) =>
  gaps.length > 0 &&
  html`
    <section class="notice unchecked">
      <h2>${t('Not checked, or only in part')}</h2>
      <ul>
        ${gaps.map(
          (gap) => html`
            <li>${sentence(gap)}</li>
          `,
        )}
      </ul>
      ${gaps.some((gap) => gap.Reason === 'permission') && loginHint()}
    </section>
  `;

/** @param {Unchecked} gap */
function sentence(gap) {
  const why = reason(gap);
  const isAboutReports =
    gap.Detail === 'reports' &&
    !['not-asked', 'not-reported', 'reports-refused'].includes(gap.Reason);
  const areas = isAboutReports ? t('the reports of agents and balancers') : areaNames(gap.Areas);
  return why ? rich('{why} Affects: {areas}.', { why, areas }) : user(gap.Summary, 600);
}

/** Nothing for a reason of a later release. @param {Unchecked} gap @returns {View} */
function reason({ Reason, Detail = '' }) {
  const name = html`
    <code>${user(Detail)}</code>
  `;
  switch (Reason) {
    case 'permission':
      return Detail === 'operator:read'
        ? rich('The token lacks {name}.', { name })
        : rich('The token lacks {name} for some or all names.', { name });
    case 'blocked':
      return t('This agent blocks the routes that show them.');
    case 'no-servers':
      return t('No server answers.');
    case 'no-leader':
      return t('There is no leader.');
    case 'leader-silent':
      return t('The leader does not answer.');
    case 'old-servers':
      return t('A server runs an older release. Upgrade it.');
    case 'server-behind':
      return t('The server that answers lacks recent changes.');
    case 'not-reported':
      return rich('Envoy (on {name}) does not report its calls.', { name });
    case 'too-many-failures':
      return t('There are too many failures to report.');
    case 'reports-refused':
      return rich('A load balancer on {name} may not report its failures. Its log says why.', {
        name,
      });
    case 'not-asked':
      return rich('The datacenter {name} has not been asked yet.', { name });
  }
}

/** @param {string[]} areas */
function areaNames(areas) {
  /** @type {Record<string, string>} */
  const names = {
    services: t('services'),
    nodes: t('nodes'),
    proxies: t('proxies'),
    calls: t('calls'),
    configuration: t('configuration'),
    servers: t('servers'),
    disks: t('disks'),
    backups: t('backups'),
    certificates: t('certificates'),
    releases: t('releases'),
    datacenters: t('datacenters'),
    copies: t('copies'),
  };
  return areas.map((area) => names[area] ?? area).join(isChinese ? '、' : ', ');
}
