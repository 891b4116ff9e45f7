// Auth methods, and the binding rules that decide what a login gets.
import { Code } from '../keys/code.js';
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { facts, refusal } from '../parts/basics.js';
import { howToAdd, paged } from '../parts/table.js';
import { link, query } from '../route.js';
import { t, user } from '../text.js';

/** Settings that do not belong on a shared screen. */
const SECRET = /secret|serviceaccountjwt|pemkey/i;

/** @param {string} name */
const anchor = (name) => html`
  <a href=${link(`acls/auth-methods/${encodeURIComponent(name)}`)}>${user(name)}</a>
`;

/** @param {{id?: string}} props */
export function AuthMethods({ id }) {
  const [found, rules] = useLive([
    id ? `acl/auth-method/${encodeURIComponent(id)}` : 'acl/auth-methods',
    !!id && `acl/binding-rules${query({ authmethod: id })}`,
  ]);
  return [
    refusal(found.error ? found : rules),
    id ? found.data && method(found.data, rules.data) : list(found.data),
  ];
}

/** @param {AuthMethod[] | undefined} all */
const list = (all) =>
  paged(
    all,
    [
      { title: t('name'), cell: (row) => anchor(row.Name) },
      { title: t('type'), cell: (row) => user(row.Type) },
      {
        title: t('description'),
        class: 'quiet',
        cell: (row) => user(row.Description || row.DisplayName || ''),
      },
    ],
    (row) => row.Name,
    howToAdd(
      t('No auth methods yet. With one, people and programs log in to get a token.'),
      'tribune acl auth-method create -name=sso -type=oidc -config=@sso.json',
    ),
  );

/** @param {AuthMethod} row @param {BindingRule[] | undefined} rules */
function method(row, rules) {
  /** @type {Column<BindingRule>[]} */
  const columns = [
    {
      title: t('applies to'),
      class: 'mono',
      cell: (it) => (it.Selector ? user(it.Selector, 2000) : t('every login')),
    },
    {
      title: t('grants'),
      cell: (it) => user([it.BindType, it.BindName, ...Object.values(it.BindVars ?? {})].join(' ')),
    },
    { title: t('description'), class: 'wide quiet', cell: (it) => user(it.Description ?? '') },
    { title: 'ID', class: 'mono wide', cell: (it) => it.ID },
  ];
  const config = JSON.stringify(
    row.Config ?? {},
    (name, value) => (SECRET.test(name) ? t('hidden') : value),
    2,
  );
  const noRules = howToAdd(
    t('Without a binding rule, every login is refused. This one grants a role:'),
    `tribune acl binding-rule create -method=${row.Name} -bind-type=role -bind-name=readers`,
  );
  return html`
    <h2>${user(row.Name)}</h2>
    ${facts([
      [t('type'), user(row.Type)],
      [t('description'), row.Description && user(row.Description, 1000)],
      [t('tokens expire after'), row.MaxTokenTTL],
    ])}
    <h2>${t('Binding rules')}</h2>
    ${paged(rules, columns, (it) => it.ID, noRules)}
    <h2>${t('Settings')}</h2>
    <${Code} text=${config} />
  `;
}
