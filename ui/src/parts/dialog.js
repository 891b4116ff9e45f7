// Asks before a change, and says what came of it.
import { html, signal, useLayoutEffect, useRef, useState } from '../lib.js';
import { refresh } from '../live.js';
import { t, user } from '../text.js';
import { failure } from './basics.js';

const MESSAGE_MS = 6000;

const question = signal(/** @type {Question | null} */ (null));
const message = signal('');

/** @param {Question | null} next */
export const ask = (next) => {
  question.value = next;
};

/** @param {string} text */
export function say(text) {
  message.value = text;
  setTimeout(() => {
    if (message.value === text) message.value = '';
  }, MESSAGE_MS);
}

export const Dialogs = () => html`
  ${
    question.value &&
    html`
      <${Dialog} key=${question.value} asked=${question.value} />
    `
  }
  <div class="message" role="status">
    ${
      message.value &&
      html`
        <p>${user(message.value, 400)}</p>
      `
    }
  </div>
`;

/** @param {{asked: Question}} props */
function Dialog({ asked }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [progress, setProgress] = useState('');
  const [error, setError] = useState(/** @type {unknown} */ (null));
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const close = () => dialog.current?.close();
  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (progress) return;
    setProgress(t('Working…'));
    setError(null);
    try {
      say(
        (await asked.run(dialog.current?.querySelector('input')?.value ?? '', setProgress)) ?? '',
      );
      close();
    } catch (failed) {
      setError(failed);
      setProgress('');
    }
    refresh();
  }
  return html`
    <dialog
      ref=${dialog}
      aria-labelledby="question"
      onClose=${() => question.value === asked && ask(null)}
      onCancel=${(/** @type {Event} */ event) => progress && event.preventDefault()}
    >
      <form onSubmit=${submit}>
        <h2 id="question">${user(asked.title)}</h2>
        ${asked.body}
        ${
          asked.field &&
          html`
            <label>
              ${asked.field.label}
              <input defaultValue=${asked.field.value} spellcheck=${false} />
            </label>
          `
        }
        ${failure(error)}
        <div class="actions">
          <span class="quiet" role="status">${progress}</span>
          <button type="button" disabled=${!!progress} onClick=${close}>${t('Cancel')}</button>
          <button class=${asked.isDangerous ? 'danger' : 'main'}>${asked.button}</button>
        </div>
      </form>
    </dialog>
  `;
}
