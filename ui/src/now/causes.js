// The errors of problems. Most are raw. Those that Tribune words itself, and that have no code of
// their own, are translated by templates, which are loaded only if needed.
import { useEffect, useState } from '../lib.js';
import { rawError } from '../outcomes/traffic.js';
import { isChinese, loadCauseTranslations, user } from '../text.js';

/** @type {Awaited<ReturnType<typeof loadCauseTranslations>> | undefined} */
let chinese;

/** Draws the component again once they are there. Until then, causes are in English. */
export function useCauseTranslations() {
  const [, setLoaded] = useState(false);
  useEffect(() => {
    if (!isChinese || chinese) return;
    loadCauseTranslations().then((loaded) => {
      chinese = loaded;
      setLoaded(true);
    });
  }, []);
}

/** @param {string} text */
const value = (text) => user(text, 600);

/** A text that Tribune has worded. @param {string} english */
export const translatedCause = (english) =>
  chinese?.translate(english, { value, unknown: value }) ?? value(english);

/** A text of users or of a check, or a fixed one that Tribune gives in its place.
 * @param {string} text */
export const translatedOutput = (text, charsMax = 600) =>
  chinese?.translateFixed(text) ?? user(text, charsMax);

/** The reasons whose error is one of several sentences of Tribune. */
const WORDED = [
  'keys-refused',
  'rollout-stopped',
  'name-shared',
  'copy-error',
  'rows-differ',
  'backup-error',
];

/** @param {Problem} problem */
export function errorOf({ Kind, Reason, Error }) {
  const isWorded = Kind === 'no-servers' || WORDED.includes(Reason?.Code ?? '');
  return Error && isWorded ? translatedCause(Error) : rawError(Error);
}
