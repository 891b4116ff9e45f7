// What the pages of the mesh share.
import { html } from '../lib.js';
import { Head, loginHint } from '../parts/basics.js';
import { Field } from '../parts/table.js';
import { link, param, route } from '../route.js';
import { t } from '../text.js';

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

/** @param {Loaded<unknown>} loaded */
export const hiddenRows = ({ isPartial }) =>
  isPartial &&
  html`
    <div class="notice">
      <p>${t('What this token may not read is left out.')}</p>
      ${loginHint()}
    </div>
  `;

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
