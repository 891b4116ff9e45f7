// Lists and edits intentions. Each change is confirmed first, with the calls that it concerns.
import { get, send } from '../api.js';
import { html } from '../lib.js';
import { Write, bold, note, state } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { howToAdd, paged, unlessHidden } from '../parts/table.js';
import { canWrite, toCreate } from '../permissions.js';
import { go, link, query, shownDatacenter } from '../route.js';
import { rich, t, user, visible } from '../text.js';
import {
  INTENTIONS_KIND,
  actionWord,
  canDeleteEntry,
  deleteEntry,
  findEntry,
  findSource,
  foldCase,
  isSameInPrimary,
  replaceEntry,
  toWriteIntentions,
  withDecision,
} from './entries.js';
import { isFound, reachNotice, searchField, staleEntryError } from './frame.js';
import { conditionText } from './rule.js';

/** @param {string} action */
export const actionOf = (action) =>
  ['allow', 'deny'].includes(action)
    ? state(action === 'allow' ? 'passing' : 'critical', actionWord(action))
    : html`
        <b>${actionWord(action)}</b>
      `;

/** One HTTP rule as a line. @param {IntentionRule} rule */
export const ruleText = (rule) => html`
  <span class="note">${actionOf(rule.Action)}${' '}${user(conditionText(rule), 600)}</span>
`;

/** As the servers find it: they ignore the case of the destination, but not of the source.
 * @param {Intention[]} intentions @param {IntentionNames} names */
export const findIntention = (intentions, { source, destination }) =>
  intentions.find(
    ({ SourceName, DestinationName, SourcePeer }) =>
      SourceName === source && foldCase(DestinationName) === foldCase(destination) && !SourcePeer,
  );

/** @param {Intention | IntentionSource | null | undefined} intention */
const decisionOf = (intention) =>
  JSON.stringify([intention?.Action || '', intention?.Permissions ?? []]);

/** @param {IntentionNames} names */
const readEntry = async ({ destination }) =>
  findEntry(await get(`config/${INTENTIONS_KIND}`), { kind: INTENTIONS_KIND, name: destination });

const changedError = () =>
  new Error(t('Somebody else changed this intention meanwhile. Nothing was saved.'));

/** Writes only if the intention is still the one that the user saw. Its own route has no
 * check-and-set, but the entry of its destination does, and needs the same permission.
 * @param {IntentionNames} names @param {string} Action @param {Intention | undefined} seen */
async function write(names, Action, seen) {
  const entry = await readEntry(names);
  if (decisionOf(findSource(entry, names.source)) !== decisionOf(seen)) throw changedError();
  if (!(await replaceEntry(entry, withDecision(entry, names, { Action })))) throw staleEntryError();
  return t('Saved.');
}

/** The same for a deletion, which would also lose a new description.
 * @param {IntentionNames} names @param {Intention | undefined} seen */
async function remove(names, seen) {
  const entry = await readEntry(names);
  const own = findSource(entry, names.source);
  const isSame =
    decisionOf(own) === decisionOf(seen) && (own?.Description || '') === (seen?.Description || '');
  if (!entry || !isSame) throw changedError();
  const Sources = entry.Sources.filter((/** @type {IntentionSource} */ other) => other !== own);
  // An entry must have a source.
  const isDeleted = Sources.length
    ? await replaceEntry(entry, { ...entry, Sources })
    : await removeLast(entry, names);
  if (isDeleted) return t('Saved.');
  if ((await readEntry(names))?.ModifyIndex !== entry.ModifyIndex) throw staleEntryError();
  return askToRevoke(names);
}

/** False if the entry has changed, or differs from the primary's.
 * @param {ConfigEntry} entry @param {IntentionNames} names */
async function removeLast(entry, names) {
  if (!(await isSameInPrimary(entry))) return false;
  if (canDeleteEntry(entry)) return deleteEntry(entry);
  await revoke(names);
  return true;
}

/** Deletes it in all datacenters, without a check-and-set. @param {IntentionNames} names */
const revoke = (names) => send('DELETE', `connect/intentions/exact${query(names)}`);

/** A secondary that has kept its own version of an entry refuses to replace it. It must still
 * be possible to take a permission away there. @param {IntentionNames} names */
const askToRevoke = (names) =>
  ask({
    title: t('Delete {name}?', {
      name: `${visible(names.source)} → ${visible(names.destination)}`,
    }),
    body: html`
      <p class="notice warning">
        ${t('Nothing was deleted: the copy in {name} differs from the primary’s. If you delete it anyway, all datacenters lose this intention, even if somebody has changed it.', { name: shownDatacenter })}
      </p>
    `,
    button: t('Delete anyway'),
    isDangerous: true,
    run: () => revoke(names).then(() => t('Saved.')),
  });

/** @param {Intention} intention */
const replacedView = ({ Action, Permissions }) =>
  Permissions
    ? html`
        <div class="notice warning">
          <p>${t('This removes its rules for paths, methods and headers.')}</p>
          ${Permissions.map(ruleText)}
        </div>
      `
    : html`
        <p>${rich('The intention is now: {action}', { action: actionOf(Action) })}</p>
      `;

/** An empty action deletes it.
 * @param {IntentionNames} names @param {string} Action @param {MeshData} mesh */
function change(names, Action, { pairs, intentions }) {
  const old = findIntention(intentions, names);
  const [source, destination] = [names.source, old?.DestinationName ?? names.destination];
  const n = pairs
    .filter((pair) => ['*', pair.Source].includes(source))
    .filter((pair) => ['*', foldCase(pair.Destination)].includes(foldCase(destination)))
    .reduce((sum, pair) => sum + pair.Requests, 0);
  const button = Action === 'allow' ? t('Allow') : Action ? t('Deny') : t('Delete');
  ask({
    title: `${button} ${visible(source)} → ${visible(destination)}?`,
    body: html`
      ${old && replacedView(old)}
      <p>
        ${t('It matches {n} call of the last minute.|It matches {n} calls of the last minute.', { n })}
      </p>
      <p>${t('The most specific intention decides. A denial also closes open connections.')}</p>
      ${reachNotice()}
    `,
    button,
    isDangerous: Action !== 'allow' || !!old?.Permissions,
    run: () =>
      Action ? write({ source, destination }, Action, old) : remove({ source, destination }, old),
  });
}

/** The button for the other action.
 * @param {IntentionNames} names @param {string} action @param {MeshData} mesh */
export const toggle = (names, action, mesh) =>
  !(names.source + names.destination).includes('/') &&
  html`
    <${Write}
      permission=${toWriteIntentions(names.destination)}
      onClick=${() => change(names, action === 'deny' ? 'allow' : 'deny', mesh)}
    >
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
  const permission = toWriteIntentions(destination);
  return html`
    <div class="actions">
      ${other}
      <${Write} permission=${permission} onClick=${() => change(names, '', mesh)}>${t('Delete')}<//>
      ${
        destination !== '*' &&
        html`
          <${Write} permission=${permission} onClick=${() => go(link('intentions', names))}>
            ${t('HTTP rules')}
          <//>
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
  const advice = howToAdd(
    t('No intentions, so the default decides on all calls. To add one from a terminal:'),
    'tribune intention create SOURCE DESTINATION',
  );
  const empty = unlessHidden(list, 'service:read', advice);
  return html`
    ${canWrite(toCreate('intention')) && form(mesh)} ${searchField(mesh.intentions)}
    <div class="cards mesh-table">${paged(rows, columns, id, empty)}</div>
  `;
}
