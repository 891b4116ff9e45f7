// What the pages of the mesh share.
import { html } from '../lib.js';
import { Head, loginHint, note } from '../parts/basics.js';
import { datacenters } from '../parts/datacenter.js';
import { Field } from '../parts/table.js';
import { isAway, link, param, route, shownDatacenter } from '../route.js';
import { rich, t } from '../text.js';

/** The heading, and the links between the pages.
 * @param {{title: string, note?: View, children?: View}} props */
export const MeshHead = (props) => html`
  <${Head} ...${props} />
  <nav class="tabs views" aria-label=${t('Views')}>
    ${[
      ['mesh', t('Calls')],
      ['intentions', t('Intentions')],
      ['config', t('Configuration')],
    ].map(
      ([section, title]) => html`
        <a href=${link(section)} aria-current=${route.value.section === section && 'page'}>
          ${title}
        </a>
      `,
    )}
  </nav>
`;

/** @param {Loaded<unknown>} loaded
 * @param {'calls' | 'intentions' | 'entries'} rows */
export function hiddenRows({ isPartial }, rows) {
  const [service, node, mesh] = ['service:read', 'node:read', 'mesh:read'].map(
    (right) => html`
      <code>${right}</code>
    `,
  );
  const needed = {
    calls: rich('Calls need {service} on both services and their sidecars, and {node}.', {
      service,
      node,
    }),
    intentions: rich('An intention needs {service} on its destination.', { service }),
    entries: rich(
      'An entry of a service or gateway needs {service} on it, and most others need {mesh}.',
      { service, mesh },
    ),
  };
  return (
    isPartial &&
    html`
      <div class="notice">
        <p>${t('What this token may not read is left out.')}${' '}${needed[rows]}</p>
        ${loginHint()}
      </div>
    `
  );
}

/** Until the first response or error. @param {Loaded<unknown>} loaded */
export const waiting = ({ data, error }) =>
  !data && !error && note(t('Waiting for {name}…', { name: shownDatacenter }));

export const hasSeveralDatacenters = () => isAway || datacenters.value.length > 1;

/** For every change of an entry or an intention. */
export const reachNotice = () =>
  hasSeveralDatacenters() &&
  html`
    <p class="notice">
      ${t('This changes all datacenters that have the same primary, not only {name}.', { name: shownDatacenter })}
    </p>
  `;

/** Why a check-and-set has failed. A secondary refuses it too while its copy lags. */
export const staleEntryError = () =>
  new Error(
    hasSeveralDatacenters()
      ? t(
          'Somebody else changed this entry meanwhile, or the copy in {name} differs from the primary’s. Nothing was saved.',
          { name: shownDatacenter },
        )
      : t('Somebody else changed this entry meanwhile. Nothing was saved.'),
  );

/** @param {unknown[]} rows All that it could find. */
export const searchField = (rows) =>
  (rows.length > 0 || param('search')) &&
  html`
    <div class="controls"><${Field} name="search" label=${t('Search')} /></div>
  `;

/** True if the search finds one of them. @param {string[]} names */
export function isFound(...names) {
  const search = param('search').toLowerCase();
  return names.some((name) => name.toLowerCase().includes(search));
}
