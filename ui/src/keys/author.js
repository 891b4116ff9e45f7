// Who made a change: the description of a token, or an address.
import { get, token } from '../api.js';
import { html, useEffect, useState } from '../lib.js';
import { may } from '../permissions.js';
import { link } from '../route.js';
import { t, user } from '../text.js';

const DESCRIPTIONS_MAX = 1000;

/** @type {Map<string, Promise<string | undefined>>} By accessor. */
const descriptions = new Map();
token.subscribe(() => descriptions.clear());

/** A deleted token has none. @param {string} accessor */
function describe(accessor) {
  if (descriptions.size >= DESCRIPTIONS_MAX) descriptions.clear();
  const found =
    descriptions.get(accessor) ??
    get(`acl/token/${accessor}?stale`).then(
      (/** @type {AclRow | null} */ row) => row?.Name || row?.Description,
      () => undefined,
    );
  descriptions.set(accessor, found);
  return found;
}

/** @param {{accessor: string}} props */
function TokenAuthor({ accessor }) {
  const [description, setDescription] = useState('');
  useEffect(() => {
    describe(accessor).then((text) => setDescription(text ?? ''));
  }, [accessor]);
  return html`
    <a href=${link(`acls/tokens/${accessor}`)} title=${accessor}>
      ${user(description || `${t('token')} ${accessor.slice(0, 8)}`, 80)}
    </a>
  `;
}

/** @param {string} name */
export const author = (name) =>
  /^[\da-f-]{36}$/.test(name) && may('acl:read')
    ? html`
        <${TokenAuthor} key=${name} accessor=${name} />
      `
    : user(name);
