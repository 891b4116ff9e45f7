// Lists and edits intentions. Each change is confirmed first, with the calls that it concerns.
import { send } from '../api.js';
import { html } from '../lib.js';
import { Write, bold, note, state } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { howToAdd, paged } from '../parts/table.js';
import { go, link, query, settings } from '../route.js';
import { t, user, visible } from '../text.js';
import { isFound, searchField } from './frame.js';
import { conditionText } from './rule.js';

/** @param {string} action */
export const actionOf = (action) =>
  action === 'allow'
    ? state('passing', t('allowed'))
    : action === 'deny'
      ? state('critical', t('denied'))
      : state('warning', t('by request'));

/** One HTTP rule as a line. @param {IntentionRule} rule */
export const ruleText = (rule) => html`
  <span class="note">${actionOf(rule.Action)}${' '}${user(conditionText(rule), 600)}</span>
`;

/** An empty action deletes it.
 * @param {{source: string, destination: string}} names @param {string} Action @param {MeshData} mesh */
function change(names, Action, { pairs, intentions }) {
  const { source, destination } = names;
  const pair = `${visible(source)} → ${visible(destination)}`;
  const old = intentions.find(
    (it) => it.SourceName === source && it.DestinationName === destination && !it.SourcePeer,
  );
  const n = pairs
    .filter(
      (it) => ['*', it.Source].includes(source) && ['*', it.Destination].includes(destination),
    )
    .reduce((sum, it) => sum + it.Requests, 0);
  const button = Action === 'allow' ? t('Allow') : Action ? t('Deny') : t('Delete');
  const path = `connect/intentions/exact${query(names)}`;
  ask({
    title: `${button} ${pair}?`,
    body: html`
      <p>
        ${t('It matches {n} call of the last minute.|It matches {n} calls of the last minute.', { n })}
      </p>
      <p>${t('The most specific intention decides. A denial also closes open connections.')}</p>
      ${note(old?.Permissions && t('This removes its rules for paths, methods and headers.'))}
    `,
    button,
    isDangerous: Action !== 'allow',
    run: async () => {
      await (Action
        ? send('PUT', path, { body: { Action, Description: old?.Description } })
        : send('DELETE', path));
      return t('Saved.');
    },
  });
}

/** The button for the other action.
 * @param {{source: string, destination: string}} names @param {string} action @param {MeshData} mesh */
export const toggle = (names, action, mesh) =>
  !(names.source + names.destination).includes('/') &&
  html`
    <${Write} onClick=${() => change(names, action === 'deny' ? 'allow' : 'deny', mesh)}>
      ${action === 'deny' ? t('Allow') : t('Deny')}
    <//>
  `;

/** @param {MeshData} mesh */
function form(mesh) {
  /** @param {SubmitEvent & {target: HTMLFormElement, submitter: HTMLButtonElement}} event */
  const submit = (event) => {
    event.preventDefault();
    const [source, destination] = [...new FormData(event.target).values()].map((value) =>
      String(value).trim(),
    );
    const action = event.submitter.value;
    if (action === 'rules') go(link('intentions', { source, destination }));
    else change({ source, destination }, action, mesh);
  };
  const fields = [t('Source'), t('Destination')].map(
    (label) => html`
      <label>
        ${label}
        <input name=${label} required pattern="[^\\/]+" placeholder=${t('a service, or *')} />
      </label>
    `,
  );
  return html`
    <form class="fields new-intention" onSubmit=${submit}>
      ${fields}
      <div class="actions">
        <button value="allow">${t('Add allow')}</button>
        <button value="deny">${t('Add deny')}</button>
        <button value="rules">${t('Add HTTP rules')}</button>
      </div>
    </form>
  `;
}

/** @param {Intention} intention @param {MeshData} mesh */
function buttons({ SourceName: source, DestinationName: destination, SourcePeer, Action }, mesh) {
  const names = { source, destination };
  const other = !SourcePeer && toggle(names, Action, mesh);
  if (!other) return null;
  return html`
    <div class="actions">
      ${other}
      <${Write} onClick=${() => change(names, '', mesh)}>${t('Delete')}<//>
      ${
        destination !== '*' &&
        html`
          <${Write} onClick=${() => go(link('intentions', names))}>${t('HTTP rules')}<//>
        `
      }
    </div>
  `;
}

/** @param {MeshData} mesh @param {Loaded<unknown>} list */
export function intentionList(mesh, list) {
  /** @type {Column<Intention>[]} */
  const columns = [
    {
      title: t('source'),
      class: 'name',
      cell: (row) => [bold(row.SourceName), note(row.SourcePeer)],
    },
    { title: t('destination'), class: 'name', cell: (row) => bold(row.DestinationName) },
    {
      title: t('calls'),
      cell: (row) => [
        row.Permissions?.map(ruleText) ?? actionOf(row.Action),
        note(row.Description),
      ],
    },
    { title: t('change'), class: 'buttons', cell: (row) => buttons(row, mesh) },
  ];
  const rows = mesh.intentions.filter((row) => isFound(row.SourceName, row.DestinationName));
  /** @param {Intention} row */
  const id = (row) => JSON.stringify([row.SourcePeer, row.SourceName, row.DestinationName]);
  const empty = howToAdd(
    t('No intentions, so the default decides on all calls. To add one from a terminal:'),
    'tribune intention create SOURCE DESTINATION',
    list,
  );
  return html`
    ${!settings.isReadOnly && form(mesh)} ${searchField(mesh.intentions)}
    <div class="cards mesh-table">${paged(rows, columns, id, empty)}</div>
  `;
}
