// Saves a configuration entry in three steps: the servers check it, the user reads the difference,
// and a check-and-set writes it.
import { ApiError, send } from '../api.js';
import { Difference } from '../keys/code.js';
import { html, signal, useLayoutEffect, useRef, useState } from '../lib.js';
import { refresh } from '../live.js';
import { Head, failure } from '../parts/basics.js';
import { ask, say } from '../parts/dialog.js';
import { dropDraft } from '../parts/draft.js';
import { go, shownDatacenter } from '../route.js';
import { t, user } from '../text.js';
import { absentTargetWarnings } from './absent.js';
import { textOf } from './entries.js';
import { hasSeveralDatacenters, reachNotice, staleEntryError } from './frame.js';

/** The answer of an agent whose servers have no dry run for entries. */
const OLD_SERVERS_STATUS = 501;

/** @typedef {{base: ConfigEntry | null, text: string, stored: string, warnings: string[], isChecked: boolean}} Review */

/** The warning of a write that could not be checked before. The next page shows it. */
const lateWarning = signal({ address: '', text: '' });

/** @param {string} text */
const warning = (text) => html`
  <p class="notice warning">${user(text, 2000)}</p>
`;

export const warningOfSave = () =>
  lateWarning.value.address === location.pathname + location.search &&
  warning(lateWarning.value.text);

/** Throws why the servers would refuse it.
 * @param {ConfigEntry | null} base @param {string} text @returns {Promise<Review>} */
async function review(base, text) {
  try {
    const { data } = await send('PUT', 'dry-run/config', { body: new Blob([text]) });
    if (data.Refused) throw new Error(data.Refused);
    const warnings = [...data.Warnings, ...(await absentTargetWarnings(data.Entry))];
    return { base, text, stored: textOf(data.Entry), warnings, isChecked: true };
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== OLD_SERVERS_STATUS) throw error;
    return { base, text, stored: text, warnings: [], isChecked: false };
  }
}

/** Returns the agent's warning, or null if the entry has changed meanwhile. @param {Review} reviewed */
async function save({ base, text }) {
  const path = `config?cas=${base?.ModifyIndex ?? 0}`;
  const { data: isSaved, headers } = await send('PUT', path, { body: new Blob([text]) });
  return isSaved ? (headers.get('x-tribune-warning') ?? '') : null;
}

/** The check asks only the shown datacenter, which may be a secondary. @param {Review} reviewed */
const verdictView = ({ isChecked, warnings }) =>
  isChecked
    ? html`
        <p class="notice ${warnings.length ? '' : 'passing'}">
          ${t('The servers of {name} find this entry valid. It is not saved yet.', { name: shownDatacenter })}${' '}
          ${hasSeveralDatacenters() && t('Saving needs the primary datacenter, which checks it again.')}
        </p>
      `
    : warning(t('The servers run an earlier version, and check the entry only when you save it.'));

/** @param {Review} reviewed */
const reviewView = ({ base, stored, warnings }) => html`
  ${warnings.map(warning)}
  <h2>${t('Your change')}</h2>
  <${Difference} before=${textOf(base)} after=${stored} />
`;

/** @typedef {object} EntryFormProps
 * @property {string} title
 * @property {string} place The name of the draft.
 * @property {ConfigEntry | null} base What the change replaces.
 * @property {string} text The new entry.
 * @property {boolean} isChanged
 * @property {string} back The address of the page that follows.
 * @property {View} conflict What must be settled before a review.
 * @property {() => void} [verify] Throws what is wrong, before the servers are asked.
 * @property {View} children The fields. */

/** @param {EntryFormProps} props */
function useSteps({ place, base, text, isChanged, back, conflict, verify }) {
  const [reviewed, setReviewed] = useState(/** @type {Review | null} */ (null));
  const [error, setError] = useState(/** @type {unknown} */ (null));
  const [isBusy, setBusy] = useState(false);
  async function leave() {
    dropDraft(place);
    go(back, true);
    refresh();
  }
  async function advance() {
    if (!reviewed) {
      verify?.();
      return setReviewed(await review(base, text));
    }
    const warned = await save(reviewed);
    if (warned === null) {
      setReviewed(null);
      refresh();
      throw staleEntryError();
    }
    lateWarning.value = { address: warned && !reviewed.isChecked ? back : '', text: warned };
    leave();
    say(t('Saved.'));
  }
  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (isBusy || conflict) return;
    setBusy(true);
    setError(null);
    await advance().catch(setError);
    setBusy(false);
  }
  const question = { title: t('Discard your changes?'), button: t('Discard'), isDangerous: true };
  const cancel = () => (isChanged ? ask({ ...question, run: leave }) : leave());
  // The user's own write may arrive before its answer, and is not a conflict.
  const hasConflict = !!conflict && !isBusy;
  useLayoutEffect(() => {
    if (hasConflict) setReviewed(null);
  }, [hasConflict]);
  return { reviewed, error, hasConflict, submit, cancel, edit: () => setReviewed(null) };
}

/** @param {EntryFormProps} props */
export function EntryForm(props) {
  const { reviewed, error, hasConflict, submit, cancel, edit } = useSteps(props);
  const button = useRef(/** @type {HTMLButtonElement | null} */ (null));
  useLayoutEffect(() => {
    if (reviewed) button.current?.focus();
    else if (error) scrollTo(0, 0);
  }, [reviewed, error]);
  /** @param {KeyboardEvent} event */
  function onKeyDown(event) {
    if (!(event.ctrlKey || event.metaKey) || event.key !== 'Enter') return;
    event.preventDefault();
    button.current?.click();
  }
  return html`
    <form class="entry-form" onSubmit=${submit} onKeyDown=${onKeyDown}>
      <${Head}
        title=${props.title}
        note=${reviewed ? t('Ctrl+Enter saves') : t('Ctrl+Enter shows the difference')}
      >
        <button type="button" onClick=${cancel}>${t('Cancel')}</button>
        ${
          reviewed &&
          html`
            <button type="button" onClick=${edit}>${t('Edit')}</button>
          `
        }
        <button ref=${button} class="main" aria-disabled=${hasConflict}>
          ${reviewed ? t('Save') : t('Review')}
        </button>
      <//>
      ${
        hasConflict
          ? html`
              <div class="notice warning" role="alert">${props.conflict}</div>
            `
          : failure(error)
      }
      ${reviewed && !error && verdictView(reviewed)} ${reachNotice()}
      ${reviewed ? reviewView(reviewed) : props.children}
    </form>
  `;
}
