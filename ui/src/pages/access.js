// Tokens, policies and roles, and who has a right.
import { get, send } from '../api.js';
import { Code, Difference, Editor } from '../keys/code.js';
import { html, useMemo, useState } from '../lib.js';
import { refresh, useLive } from '../live.js';
import { Copy, Head, Write, facts, failure, needs, refusal } from '../parts/basics.js';
import { ask, say } from '../parts/dialog.js';
import { draftOf, dropDraft, useKeptDraft } from '../parts/draft.js';
import { Field, howToAdd, paged } from '../parts/table.js';
import { lacks, may, opensEditor, toWrite } from '../permissions.js';
import { go, here, link, param, query, route, settings } from '../route.js';
import { clock, t, user, visible } from '../text.js';
import { AuthMethods } from './methods.js';

/** The path of one row in the API, by the name of its list. */
const ONE = new Map([
  ['tokens', 'token'],
  ['policies', 'policy'],
  ['roles', 'role'],
]);

/** @param {AclRow} row */
const idOf = (row) => row.AccessorID ?? row.ID ?? '';
/** @param {AclRow} row */
const nameOf = (row) => row.Name || row.Description || idOf(row);
/** @param {string} list @param {AclRow} row */
const anchor = (list, row) => html`
  <a href=${link(`acls/${list}/${idOf(row)}`)}>${user(nameOf(row))}</a>
`;
/** @param {string} list @param {AclLink[] | undefined} rows */
const anchors = (list, rows) => rows?.map((row, at) => [at > 0 && ', ', anchor(list, row)]);

/** What a token or role grants besides policies and roles. @param {AclRow} row */
const identities = (row) =>
  Object.entries(row)
    .filter(([name]) => /Identities|Templated/.test(name))
    .flatMap(([, all]) => /** @type {any} */ (all) ?? [])
    .map(
      (it) =>
        it.ServiceName ?? it.NodeName ?? `${it.TemplateName} ${it.TemplateVariables?.name ?? ''}`,
    )
    .join(', ');

/** What the form can change. @param {AclRow} row */
const asText = (row) =>
  [
    row.Name,
    row.Description,
    ...[...(row.Policies ?? []), ...(row.Roles ?? [])].map(nameOf),
    row.Rules,
  ]
    .filter(Boolean)
    .join('\n');

/** @param {AclRow} row */
const searchedText = (row) => JSON.stringify({ ...row, SecretID: '' }).toLowerCase();

export function AccessPage() {
  const [first, id] = route.value.rest;
  const list = first || 'tokens';
  const tabs = [
    ['tokens', t('Tokens')],
    ['policies', t('Policies')],
    ['roles', t('Roles')],
    ['auth-methods', t('Auth methods')],
    ['who', t('Who may?')],
  ];
  const other = list === 'auth-methods' ? AuthMethods : WhoMay;
  const content = !ONE.has(list) ? other : id ? Row : List;
  return html`
    <${Head} title=${t('Access')} />
    ${
      !settings.hasAcl
        ? html`
            <p class="notice warning">
              ${t('Access control is off: anyone who can reach this agent has full access.')}
            </p>
          `
        : html`
            <nav class="tabs views" aria-label=${t('Access')}>
              ${tabs.map(
                ([path, title]) => html`
                  <a href=${link(`acls/${path}`)} aria-current=${path === list && 'true'}>
                    ${title}
                  </a>
                `,
              )}
            </nav>
            ${lacks('acl:read') && needs('acl:read')}
            ${
              may('acl:read') &&
              html`
                <${content} key=${list + id} list=${list} id=${id} />
              `
            }
          `
    }
  `;
}

/** @param {{list: string}} props */
function List({ list }) {
  /** @type {Loaded<AclRow[]>[]} */
  const [all] = useLive([`acl/${list}`]);
  const search = param('search').toLowerCase();
  const texts = useMemo(
    () => (search ? all.data?.map(searchedText) : undefined),
    [all.data, !search],
  );
  const rows = texts ? all.data?.filter((_, at) => texts[at].includes(search)) : all.data;
  /** @type {Column<AclRow>[]} */
  const columns = [
    { title: t('name'), cell: (row) => anchor(list, row) },
    list === 'tokens'
      ? { title: t('accessor ID'), class: 'mono wide', cell: idOf }
      : { title: t('description'), class: 'quiet', cell: (row) => user(row.Description ?? '') },
  ];
  if (list !== 'policies') {
    columns.push({
      title: t('permissions from'),
      cell: (row) => html`
        ${anchors('policies', row.Policies)}${' '}${anchors('roles', row.Roles)}${' '}${user(identities(row))}
      `,
    });
  }
  if (list === 'tokens') {
    columns.push(
      {
        title: t('created'),
        class: 'wide quiet',
        cell: (row) => row.CreateTime && clock(row.CreateTime),
      },
      {
        title: t('valid until'),
        class: 'wide quiet',
        cell: (row) => row.ExpirationTime && clock(row.ExpirationTime),
      },
    );
  }
  // Access control has built-in tokens and policies, so only the roles can be missing.
  const empty = howToAdd(
    t('No roles yet. A role is a named set of policies that many tokens can share.'),
    'tribune acl role create -name=readers -policy-name=builtin/global-read-only',
  );
  return html`
    <div class="controls">
      <${Field} name="search" label=${t('Search')} />
      <${Write}
        permission=${toWrite('acl')}
        class="main end"
        onClick=${() => go(link(`acls/${list}/create`))}
      >
        ${t('Create')}
      <//>
    </div>
    ${refusal(all)}${paged(rows, columns, idOf, empty)}
  `;
}

/** @param {{list: string, id: string}} props */
function Row({ list, id }) {
  const isNew = id === 'create';
  const path = `acl/${ONE.get(list)}${isNew ? '' : `/${encodeURIComponent(id)}`}`;
  /** @type {Loaded<AclRow>[]} */
  const [loaded] = useLive([!isNew && path]);
  const row = isNew ? {} : (loaded.data ?? (param('mode') === 'edit' && draftOf(path)));
  if (!row) return refusal(loaded);
  if ((isNew || param('mode') === 'edit') && opensEditor(toWrite('acl')))
    return html`
      <${Form} list=${list} path=${path} row=${row} />
    `;
  if (isNew) return needs('acl:write');
  const remove = () =>
    ask({
      title: t('Delete {name}?', { name: visible(nameOf(row), 80) }),
      body: html`
        <p>${t('Whoever depends on it loses these permissions at once.')}</p>
      `,
      button: t('Delete'),
      isDangerous: true,
      run: () => send('DELETE', path).then(() => go(link(`acls/${list}`))),
    });
  return html`
    <div class="head">
      <h2>${user(nameOf(row))}</h2>
      <div class="actions">
        <${Write} permission=${toWrite('acl')} class="danger" onClick=${remove}>${t('Delete')}<//>
        <${Write}
          permission=${toWrite('acl')}
          class="main"
          onClick=${() => go(here({ mode: 'edit' }))}
        >
          ${t('Edit')}
        <//>
      </div>
    </div>
    ${facts([
      [row.AccessorID ? t('accessor ID') : 'ID', idOf(row)],
      [t('description'), row.Name && row.Description && user(row.Description, 1000)],
      [t('policies'), anchors('policies', row.Policies)],
      [t('roles'), anchors('roles', row.Roles)],
      [t('identities'), identities(row) && user(identities(row), 1000)],
      [t('auth method'), row.AuthMethod && anchor('auth-methods', { ID: row.AuthMethod })],
      [t('created'), row.CreateTime && clock(row.CreateTime)],
      [t('valid until'), row.ExpirationTime && clock(row.ExpirationTime)],
    ])}
    ${
      row.Rules &&
      html`
        <${Code} text=${row.Rules} />
      `
    }
  `;
}

/** @param {{list: string, path: string, row: AclRow}} props */
function Form({ list, path, row }) {
  // A write without the secret keeps it.
  const [first] = useState({ ...row, SecretID: undefined });
  const [draft, setDraft] = useState(/** @returns {AclRow} */ () => draftOf(path) ?? first);
  const [theirs, setTheirs] = useState(/** @type {AclRow | null} */ (null));
  useKeptDraft(path, draft !== first && draft);
  const [error, setError] = useState(/** @type {unknown} */ (null));
  const [secret, setSecret] = useState('');
  /** @type {Loaded<AclRow[]>[]} */
  const [policies, roles] = useLive(
    [list !== 'policies' && 'acl/policies', list === 'tokens' && 'acl/roles'],
    false,
  );
  /** @param {Event} event */
  async function save(event) {
    event.preventDefault();
    try {
      /** @type {AclRow} */
      const newest = idOf(row) ? await get(path) : row;
      if (newest.ModifyIndex !== (theirs ?? draft).ModifyIndex) return setTheirs(newest);
      const { data } = await send('PUT', path, { body: draft });
      dropDraft(path);
      if (list === 'tokens' && !idOf(row)) return setSecret(data.SecretID);
      go(link(`acls/${list}/${idOf(data)}`), true);
      refresh();
      say(t('Saved.'));
    } catch (failed) {
      setError(failed);
    }
  }
  /** @param {'Name' | 'Description'} name @param {string} label */
  const text = (name, label) => html`
    <label>
      ${label}
      <input
        value=${draft[name] ?? ''}
        required=${name === 'Name'}
        onInput=${(/** @type {{target: HTMLInputElement}} */ { target }) => setDraft({ ...draft, [name]: target.value })}
      />
    </label>
  `;
  /** @param {'Policies' | 'Roles'} name @param {string} label @param {AclRow[] | undefined} all */
  const choices = (name, label, all) =>
    !!all?.length &&
    html`
      <fieldset>
        <legend>${label}</legend>
        ${all.map((it) => {
          const others = (draft[name] ?? []).filter(({ ID }) => ID !== it.ID);
          const isOn = others.length < (draft[name]?.length ?? 0);
          return html`
            <label class="choice" key=${it.ID}>
              <input
                type="checkbox"
                checked=${isOn}
                onChange=${() => setDraft({ ...draft, [name]: isOn ? others : [...others, { ID: it.ID, Name: it.Name }] })}
              />
              ${user(nameOf(it))}
            </label>
          `;
        })}
      </fieldset>
    `;
  if (secret)
    return html`
      <p role="status">${t('This is the secret of the new token. It is shown only once.')}</p>
      <${Copy} text=${secret} />
    `;
  return html`
    <form class="narrow" onSubmit=${save}>
      ${list !== 'tokens' && text('Name', t('Name'))}${text('Description', t('Description'))}
      ${choices('Policies', t('Policies'), policies.data)}${choices('Roles', t('Roles'), roles.data)}
      ${
        list === 'policies' &&
        html`
          <p>${t('Rules')}</p>
          <${Editor}
            label=${t('Rules')}
            text=${draft.Rules ?? ''}
            onText=${(/** @type {string} */ Rules) => setDraft({ ...draft, Rules })}
          />
        `
      }
      ${
        theirs &&
        html`
          <div class="notice warning" role="alert">
            <p>
              ${t('Somebody else changed this meanwhile. If you save again, this replaces their version:')}
            </p>
            <${Difference} before=${asText(theirs)} after=${asText(draft)} />
          </div>
        `
      }
      ${failure(error)}
      <div class="actions">
        <a
          class="button"
          onClick=${() => dropDraft(path)}
          href=${link(`acls/${list}/${idOf(row)}`)}
        >
          ${t('Cancel')}
        </a>
        <button class="main">${t('Save')}</button>
      </div>
    </form>
  `;
}

function WhoMay() {
  const asked = {
    resource: param('resource') || 'key',
    access: param('access') || 'write',
    name: param('of'),
  };
  /** @type {Loaded<Explanation[]>[]} */
  const [tokens] = useLive([`acl/who-can${query(asked)}`]);
  /** @param {'resource' | 'access'} name @param {string} label @param {string[]} values */
  const choice = (name, label, values) => html`
    <select
      aria-label=${label}
      value=${asked[name]}
      onChange=${(/** @type {{target: HTMLSelectElement}} */ { target }) => go(here({ [name]: target.value, offset: null }), true)}
    >
      ${values.map(
        (value) => html`
          <option>${value}</option>
        `,
      )}
    </select>
  `;
  /** @type {Column<Explanation>[]} */
  const columns = [
    { title: t('name'), cell: (row) => anchor('tokens', row) },
    { title: t('because'), cell: (row) => user(row.Reason, 600) },
  ];
  return html`
    <div class="controls">
      ${choice('access', t('Access'), ['write', 'read'])}
      ${choice('resource', t('Resource'), ['key', 'service', 'node', 'session', 'agent', 'event', 'operator', 'keyring', 'acl'])}
      <${Field} name="of" label=${t('Name')} />
    </div>
    ${refusal(tokens)}${paged(tokens.data, columns, idOf, t('No token has this permission.'))}
  `;
}
