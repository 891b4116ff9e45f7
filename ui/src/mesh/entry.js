// One configuration entry: to read, to delete, and to edit as JSON. A draft survives a reload.
import { Code, Difference, Editor } from '../keys/code.js';
import { merge } from '../keys/diff.js';
import { html, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Head, Write, note, refusal } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { draftOf, useKeptDraft } from '../parts/draft.js';
import { opensEditor } from '../permissions.js';
import { go, link, param, serviceLink, shownDatacenter } from '../route.js';
import { t } from '../text.js';
import {
  deleteEntry,
  entryKinds,
  entryLink,
  findEntry,
  foldCase,
  isSameInPrimary,
  newEntry,
  textOf,
  toWriteEntry,
} from './entries.js';
import { hasSeveralDatacenters, hiddenRows, reachNotice, waiting } from './frame.js';
import { EntryForm, warningOfSave } from './review.js';

/** @typedef {{base: ConfigEntry | null, text: string}} EntryDraft */

/** @param {EntryId} id */
const titleOf = ({ kind, name }) => `${kind}/${name}`;
/** @param {EntryId} id */
const placeOf = (id) => `config ${titleOf(id)}`;

/** The index of the check-and-set belongs to one entry, so the text must not name another.
 * @param {string} text @param {EntryId} id */
function verify(text, id) {
  let fields;
  try {
    fields = Object.entries(JSON.parse(text));
  } catch (error) {
    throw new Error(`${t('This is not valid JSON.')} ${error}`, { cause: error });
  }
  const wanted = new Map(Object.entries(id));
  for (const [field, value] of fields) {
    const own = wanted.get(field.toLowerCase());
    if (own !== undefined && foldCase(String(value)) !== foldCase(own))
      throw new Error(t('Kind and Name cannot change. Create another entry instead.'));
  }
}

/** @param {EntryDraft} draft @param {ConfigEntry | null} theirs @param {(draft: EntryDraft) => void} setDraft */
function conflictNotice({ base, text }, theirs, setDraft) {
  const merged = base && theirs && merge(textOf(base), text, textOf(theirs));
  return html`
    <p>
      <b>${t('Somebody else changed this entry meanwhile.')}</b>
      ${' '}${t('Your text is not saved, and not lost. This is their change:')}
    </p>
    <${Difference} before=${textOf(base)} after=${textOf(theirs)} />
    <div class="actions">
      ${
        merged &&
        html`
          <button
            type="button"
            class="main"
            onClick=${() => setDraft({ base: theirs, text: merged })}
          >
            ${t('Combine both changes')}
          </button>
        `
      }
      <button type="button" onClick=${() => setDraft({ base: theirs, text })}>
        ${t('Keep my text')}
      </button>
    </div>
  `;
}

/** @param {{id: EntryId, entry: ConfigEntry | null}} props */
function EditEntry({ id, entry }) {
  const startOf = (/** @type {ConfigEntry | null} */ base) => textOf(base ?? newEntry(id));
  const [draft, setDraft] = useState(
    /** @returns {EntryDraft} */ () =>
      draftOf(placeOf(id)) ?? { base: entry, text: startOf(entry) },
  );
  const isChanged = draft.text !== startOf(draft.base);
  useKeptDraft(placeOf(id), isChanged && draft);
  return html`
    <${EntryForm}
      title=${titleOf(id)}
      place=${placeOf(id)}
      base=${entry}
      text=${draft.text}
      isChanged=${isChanged}
      back=${entryLink(id)}
      conflict=${textOf(entry) !== textOf(draft.base) && conflictNotice(draft, entry, setDraft)}
      verify=${() => verify(draft.text, id)}
    >
      <${Editor}
        label=${t('The entry as JSON')}
        text=${draft.text}
        hasFocus
        onText=${(/** @type {string} */ text) => setDraft({ ...draft, text })}
      />
    <//>
  `;
}

/** @param {EntryId} id @param {ConfigEntry} entry */
const askToDelete = (id, entry) =>
  ask({
    title: t('Delete {name}?', { name: titleOf(id) }),
    body: html`
      <p>
        ${t('Proxies apply this at once. The servers refuse it if other entries need this one.')}
      </p>
      ${reachNotice()}
      <${Difference} before=${textOf(entry)} after="" />
    `,
    button: t('Delete'),
    isDangerous: true,
    run: async () => {
      // An entry that can no longer be written must still be deleted.
      const isEverywhere =
        !hasSeveralDatacenters() || (await isSameInPrimary(entry).catch(() => false));
      if (!(await deleteEntry(entry)))
        throw new Error(t('Somebody else changed this entry meanwhile. Nothing was deleted.'));
      go(link('config'), true);
      if (isEverywhere) return t('Done.');
      return t(
        'Deleted in {name}. The primary did not confirm this version, so other datacenters may still have the entry.',
        { name: shownDatacenter },
      );
    },
  });

/** @param {{id: EntryId}} props */
export function EntryPage({ id }) {
  // The list of its kind can also wait for an entry that does not exist yet.
  const [list] = useLive([`config/${encodeURIComponent(id.kind)}`]);
  const entry = list.data && findEntry(list.data, id);
  if (list.data && param('mode') === 'edit' && opensEditor(toWriteEntry(id)))
    return html`
      <${EditEntry} id=${id} entry=${entry} />
    `;
  const hasService = /^service-|-gateway$/.test(id.kind) && id.name !== '*';
  return html`
    <${Head} title=${titleOf(id)} note=${entry && t('index {n}', { n: entry.ModifyIndex })}>
      ${
        entry &&
        html`
          <${Write}
            permission=${toWriteEntry(id)}
            class="danger"
            onClick=${() => askToDelete(id, entry)}
          >
            ${t('Delete')}
          <//>
        `
      }
      ${
        list.data &&
        html`
          <${Write}
            permission=${toWriteEntry(id)}
            class="main"
            onClick=${() => go(entryLink(id, 'edit'))}
          >
            ${entry ? t('Edit') : t('Create')}
          <//>
        `
      }
    <//>
    <div class="focus views">
      <span class="quiet">${entryKinds().get(id.kind)?.purpose}</span>
      <a href=${link('config')}>${t('All entries')}</a>
      ${
        hasService &&
        html`
          <a href=${serviceLink(id.name)}>${t('Open the service')}</a>
        `
      }
    </div>
    ${refusal(list)} ${waiting(list)} ${warningOfSave()}
    ${note(draftOf(placeOf(id)) && t('You have unsaved changes. “Edit” shows them.'))}
    ${
      entry
        ? html`
            <${Code} text=${textOf(entry)} />
          `
        : list.data && (hiddenRows(list, 'entries') || note(t('There is no such entry.')))
    }
  `;
}
