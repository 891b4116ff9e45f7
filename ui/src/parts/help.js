// A pointer to a page of the manual.
import { html } from '../lib.js';
import { locationOf } from '../manual.js';
import { settings } from '../route.js';
import { rich } from '../text.js';

/** A link if the program knows where the manual is published, and otherwise the page's path in the
 * repository. `page` is a value of `MANUAL`, and `heading` is the anchor of a heading on it.
 * @param {{label: string, page: string, heading?: string}} props */
export function Help({ label, page, heading }) {
  const anchor = heading ? `#${encodeURIComponent(heading)}` : '';
  const address = locationOf(page, settings.manualUrl) + anchor;
  const link = html`
    <a href=${address} target="_blank" rel="noreferrer">${label}</a>
  `;
  const path = html`
    <code>${address}</code>
  `;
  return html`
    <p class="help quiet">
      ${settings.manualUrl ? link : rich('{label}: {path}', { label, path })}
    </p>
  `;
}
