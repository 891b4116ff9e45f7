// Lists and edits intentions. Each change is confirmed first, with the calls that it concerns.
import { send } from '../api.js';
import { html } from '../lib.js';
import { Write, bold, note, state } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { paged } from '../parts/table.js';
import { query, settings } from '../route.js';
import { t, visible } from '../text.js';

/** @param {string} action */
export const actionOf = (action) =>
  action === 'allow'
    ? state('passing', t('allowed'))
    : action === 'deny'
      ? state('critical', t('denied'))
      : state('warning', t('by request'));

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
    const [source, destination] = [...new FormData(event.target).values()].map((it) =>
      String(it).trim(),
    );
    change({ source, destination }, event.submitter.value, mesh);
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
    <form class="controls" onSubmit=${submit}>
      ${fields}
      <button value="allow">${t('Add allow')}</button>
      <button value="deny">${t('Add deny')}</button>
    </form>
  `;
}

/** @param {Intention[]} rows @param {MeshData} mesh */
export function intentionList(rows, mesh) {
  /** @type {Column<Intention>[]} */
  const columns = [
    { title: t('source'), cell: (it) => [bold(it.SourceName), note(it.SourcePeer)] },
    { title: t('destination'), cell: (it) => bold(it.DestinationName) },
    {
      title: t('calls'),
      cell: (it) => [
        actionOf(it.Action),
        note(it.Description),
        it.Permissions?.map(({ Action, HTTP }) => note(`${Action} ${JSON.stringify(HTTP)}`)),
      ],
    },
    {
      title: t('change'),
      cell: ({ SourceName: source, DestinationName: destination, SourcePeer, Action }) => {
        const other = !SourcePeer && toggle({ source, destination }, Action, mesh);
        return (
          other &&
          html`
            ${other}${' '}
            <${Write} onClick=${() => change({ source, destination }, '', mesh)}>${t('Delete')}<//>
          `
        );
      },
    },
  ];
  return html`
    ${!settings.isReadOnly && form(mesh)}
    <div class="cards">
      ${paged(rows, columns, (it) => JSON.stringify([it.SourcePeer, it.SourceName, it.DestinationName]))}
    </div>
  `;
}
