// What somebody has typed and not saved. It stays in the tab, through links and reloads.
import { useLayoutEffect } from '../lib.js';
import { shownDatacenter } from '../route.js';
import { t } from '../text.js';
import { say } from './dialog.js';

/** A draft belongs to its datacenter. @param {string} name */
const keyOf = (name) => `draft ${shownDatacenter} ${name}`;

/** @param {string} name */
export const draftOf = (name) => JSON.parse(sessionStorage.getItem(keyOf(name)) ?? 'null');

/** @param {string} name */
export const dropDraft = (name) => sessionStorage.removeItem(keyOf(name));

/** @param {string} name @param {unknown} draft False if nothing is changed. */
export const useKeptDraft = (name, draft) =>
  useLayoutEffect(() => {
    try {
      if (draft) sessionStorage.setItem(keyOf(name), JSON.stringify(draft));
      else dropDraft(name);
    } catch {
      say(t('The browser has no room for this draft. Do not leave the page before you save.'));
    }
  }, [draft]);

addEventListener('beforeunload', (event) => {
  if (Object.keys(sessionStorage).some((name) => name.startsWith('draft '))) event.preventDefault();
});
