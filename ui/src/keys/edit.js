// Editing a key: the text, then the difference, then the write. A draft survives a reload.
import { html, useLayoutEffect, useRef, useState } from '../lib.js';
import { refresh } from '../live.js';
import { Head, failure, needs } from '../parts/basics.js';
import { ask, say } from '../parts/dialog.js';
import { draftOf, dropDraft, useKeptDraft } from '../parts/draft.js';
import { canWrite, toWrite } from '../permissions.js';
import { folderLink, go, keyLink } from '../route.js';
import { t, user } from '../text.js';
import { Difference, Editor } from './code.js';
import { merge } from './diff.js';
import { StepsChoice, release } from './steps.js';
import { Conflict, read, toBase64, toText, writeOne } from './store.js';
import { useSyntaxWarning } from './syntax.js';

/** @typedef {{base: KeyRow | null, text: string, name: string, replaces?: boolean, reason?: string, steps?: import('./steps.js').Steps}} Draft */

/** A text area knows only \n. @param {KeyRow | null} row */
const textOf = (row) => (toText(row?.Value) ?? '').replace(/\r\n?/g, '\n');

/** The value that is saved. Windows line ends stay. @param {Draft} draft */
const valueOf = ({ base, text }) =>
  toText(base?.Value)?.includes('\r\n') ? text.replaceAll('\n', '\r\n') : text;

/** @param {{name: string, row: KeyRow | null, isNew?: boolean}} props `name` is the folder for a new key. */
export function Edit({ name, row, isNew }) {
  const place = `${isNew ? 'new' : 'kv'}/${name}`;
  const [draft, setDraft] = useState(
    /** @returns {Draft} */ () => draftOf(place) ?? { base: row, text: textOf(row), name },
  );
  const [isReview, setReview] = useState(false);
  const [error, setError] = useState(/** @type {unknown} */ (null));
  // What the last attempt to save found, which the page may not have yet.
  const [found, setFound] = useState(/** @type {{row: KeyRow | null} | null} */ (null));
  const isSaving = useRef(false);
  const current =
    found && (!found.row || found.row.ModifyIndex > (row?.ModifyIndex ?? 0)) ? found.row : row;
  const hasConflict = !isSaving.current && current?.ModifyIndex !== draft.base?.ModifyIndex;
  const isChanged = draft.text !== textOf(draft.base);
  const Key = isNew ? draft.name.trim().replace(/^\/+/, '') : name;
  // The name of a new key is known only now.
  const isForbidden = isReview && canWrite(toWrite('key', Key)) === false;
  useKeptDraft(place, isChanged && draft);
  /** @param {string} address */
  function leave(address) {
    dropDraft(place);
    go(address, true);
    refresh();
  }
  function cancel() {
    const discard = async () => leave(isNew ? folderLink(name) : keyLink(name));
    if (isChanged)
      ask({
        title: t('Discard your changes?'),
        button: t('Discard'),
        isDangerous: true,
        run: discard,
      });
    else discard();
  }
  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (isNew && (!Key || Key === name)) return setError(new Error(t('Choose another name.')));
    setError(null);
    if (!isReview) return setReview(true);
    if (hasConflict || isForbidden || isSaving.current) return;
    isSaving.current = true;
    try {
      /** @type {KeyChange} */
      const change = {
        Verb: 'cas',
        Key,
        Index: draft.base?.ModifyIndex ?? 0,
        Value: toBase64(valueOf(draft)),
        Flags: draft.base?.Flags,
      };
      if (draft.steps) return leave(await release(change, draft.steps, draft.reason));
      await writeOne(change, draft.reason);
      leave(keyLink(Key));
      say(t('Saved.'));
    } catch (failed) {
      const rows = failed instanceof Conflict && (await read(Key, false).catch(() => null));
      isSaving.current = false;
      if (rows) setFound({ row: rows[0] ?? null });
      else setError(failed);
    }
  }
  /** @param {string} text @param {boolean} replaces */
  function rebase(text, replaces) {
    setDraft({ ...draft, base: current, text, replaces });
    setReview(true);
  }
  const merged =
    hasConflict && current && toText(current.Value) !== null
      ? merge(textOf(draft.base), draft.text, textOf(current))
      : null;
  const complaint = useSyntaxWarning(
    isReview && { name: Key, before: textOf(draft.base), after: draft.text },
  );
  return html`
    <form
      onSubmit=${submit}
      onKeyDown=${(/** @type {KeyboardEvent} */ event) => (event.ctrlKey || event.metaKey) && event.key === 'Enter' && submit(event)}
    >
      <${Head}
        title=${isNew ? t('New key') : name}
        isCode=${!isNew}
        note=${isReview ? t('Ctrl+Enter saves') : t('Ctrl+Enter shows the difference')}
      >
        <button type="button" onClick=${cancel}>${t('Cancel')}</button>
        ${
          isReview &&
          html`
            <button type="button" onClick=${() => setReview(false)}>
              ${t('Back to the text')}
            </button>
          `
        }
        <${Submit} isReview=${isReview} isRefused=${isReview && (hasConflict || isForbidden)} />
      <//>
      ${failure(error)}${isForbidden && needs('key:write')}
      ${
        draft.replaces &&
        !hasConflict &&
        html`
          <p class="notice warning">${t('Your text omits their change. Saving replaces it.')}</p>
        `
      }
      ${
        hasConflict &&
        html`
          <div class="notice warning" role="alert">
            <p>
              <b>
                ${current ? t('Somebody else saved this key meanwhile.') : t('Somebody else deleted this key meanwhile.')}
              </b>
              ${' '}${t('Your text is not saved, and not lost. This is their change:')}
            </p>
            <${Difference} before=${textOf(draft.base)} after=${textOf(current)} />
            ${
              current &&
              merged === null &&
              html`
                <p>
                  ${toText(current.Value) === null ? t('The value is not text.') : t('You both changed the same lines, so the changes cannot be combined.')}
                </p>
              `
            }
            <div class="actions">
              ${
                merged !== null &&
                html`
                  <button type="button" class="main" onClick=${() => rebase(merged, false)}>
                    ${t('Combine both changes')}
                  </button>
                `
              }
              <button type="button" onClick=${() => rebase(draft.text, true)}>
                ${t('Compare my text with theirs')}
              </button>
            </div>
          </div>
        `
      }
      ${
        isNew &&
        html`
          <label>
            ${t('Name')}
            <input
              class="mono"
              value=${draft.name}
              spellcheck=${false}
              readonly=${isReview}
              ref=${focusOnce}
              onInput=${(/** @type {{target: HTMLInputElement}} */ { target }) => {
                setFound(null);
                setDraft({ ...draft, base: null, name: target.value });
              }}
            />
          </label>
        `
      }
      ${
        complaint &&
        html`
          <p class="notice warning" role="status">${user(complaint, 400)}</p>
        `
      }
      ${
        isReview &&
        valueOf({ ...draft, text: textOf(draft.base) }) !== (toText(draft.base?.Value) ?? '') &&
        html`
          <p class="notice warning">
            ${t('The value has mixed line endings. Saving unifies them.')}
          </p>
        `
      }
      ${
        isReview
          ? html`
              <label class="narrow">
                ${t('Reason (optional)')}
                <input
                  value=${draft.reason ?? ''}
                  onInput=${(/** @type {{target: HTMLInputElement}} */ { target }) => setDraft({ ...draft, reason: target.value })}
                />
              </label>
              <${StepsChoice}
                steps=${draft.steps}
                onSteps=${(/** @type {Draft['steps']} */ steps) => setDraft({ ...draft, steps })}
              />
              <h2>${t('Your change')}</h2>
              <${Difference} before=${textOf(draft.base)} after=${draft.text} />
            `
          : html`
              <${Editor}
                label=${t('Value')}
                text=${draft.text}
                hasFocus=${!isNew}
                onText=${(/** @type {string} */ text) => setDraft({ ...draft, text })}
              />
            `
      }
    </form>
  `;
}

/** @param {HTMLElement | null} element */
const focusOnce = (element) => {
  setTimeout(() => element?.focus());
};

/** @param {{isReview: boolean, isRefused: boolean}} props */
function Submit({ isReview, isRefused }) {
  const button = useRef(/** @type {HTMLButtonElement | null} */ (null));
  useLayoutEffect(() => {
    if (isReview) button.current?.focus();
  }, [isReview, isRefused]);
  return html`
    <button ref=${button} class="main" aria-disabled=${isRefused}>
      ${isReview ? t('Save') : t('Review')}
    </button>
  `;
}
