// The configuration entries of the mesh: their list, and the choice of a new one.
import { html, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Head, Write, note, refusal } from '../parts/basics.js';
import { howToAdd, paged, unlessHidden } from '../parts/table.js';
import { toCreate, toWrite } from '../permissions.js';
import { go, here, link, param, settings } from '../route.js';
import { number, t, user } from '../text.js';
import { entryKinds, entryLink, idOf } from './entries.js';
import { EntryPage } from './entry.js';
import { MeshHead, hiddenRows, isFound, searchField, waiting } from './frame.js';

/** @param {ConfigEntry[]} entries */
function kindTabs(entries) {
  const counts = new Map([['', entries.length]]);
  for (const { Kind } of entries) counts.set(Kind, (counts.get(Kind) ?? 0) + 1);
  return html`
    <nav class="tabs" aria-label=${t('kind')}>
      ${[...counts].map(
        ([kind, count]) => html`
          <a href=${here({ kind, offset: null })} aria-current=${param('kind') === kind && 'true'}>
            ${kind || t('all')}${' '}${number(count)}
          </a>
        `,
      )}
    </nav>
  `;
}

/** @param {ConfigEntry[]} entries @param {Loaded<unknown>} list */
function entryTable(entries, list) {
  const kinds = entryKinds();
  const found = entries.filter((entry) => isFound(idOf(entry).name, entry.Kind));
  const rows = found.filter((entry) => ['', entry.Kind].includes(param('kind')));
  /** @type {Column<ConfigEntry>[]} */
  const columns = [
    {
      title: t('name'),
      cell: (entry) => html`
        <a href=${entryLink(idOf(entry))}>${user(idOf(entry).name)}</a>
      `,
    },
    { title: t('kind'), class: 'kind', cell: (entry) => entry.Kind },
    {
      title: t('summary'),
      cell: (entry) => note(kinds.get(entry.Kind)?.gist?.(entry)?.filter(Boolean).join(', ')),
    },
  ];
  const advice = howToAdd(
    t(
      'No configuration entries. They set protocols, routes, splits and gateways. To add one from a terminal:',
    ),
    'tribune config write FILE',
  );
  const empty = unlessHidden(list, 'service:read', advice);
  return html`
    ${searchField(entries)} ${found.length > 0 && kindTabs(found)}
    <div class="cards mesh-table">
      ${paged(rows, columns, (entry) => JSON.stringify(idOf(entry)), empty)}
    </div>
  `;
}

function EntryList() {
  const [list] = useLive(['config/']);
  return html`
    <${MeshHead} title=${t('Configuration entries')}>
      <${Write}
        permission=${[toWrite('mesh'), ...toCreate('service'), ...toCreate('intention')]}
        class="main"
        onClick=${() => go(link('config', { mode: 'new', kind: param('kind') }))}
      >
        ${t('New entry')}
      <//>
    <//>
    ${refusal(list)} ${waiting(list)} ${!!list.data?.length && hiddenRows(list, 'entries')}
    ${list.data && entryTable(list.data, list)}
  `;
}

function NewEntry() {
  const kinds = entryKinds();
  const [kind, setKind] = useState(kinds.has(param('kind')) ? param('kind') : 'service-defaults');
  const [name, setName] = useState('');
  const onlyName = kinds.get(kind)?.onlyName;
  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    go(entryLink({ kind, name: onlyName ?? name.trim() }, 'edit'), true);
  }
  return html`
    <form class="narrow" onSubmit=${submit}>
      <${Head} title=${t('New entry')} />
      <div class="kinds" role="radiogroup" aria-label=${t('kind')}>
        ${[...kinds].map(
          ([own, { purpose }]) => html`
            <label>
              <input
                type="radio"
                name="kind"
                checked=${own === kind}
                onChange=${() => setKind(own)}
              />
              <span>
                <b>${own}</b>
                ${note(purpose)}
              </span>
            </label>
          `,
        )}
      </div>
      <label>
        ${onlyName ? t('name') : t('Name of the service or gateway')}
        <input
          required
          pattern=".*\\S.*"
          spellcheck=${false}
          autocapitalize="off"
          value=${onlyName ?? name}
          readonly=${!!onlyName}
          onInput=${(/** @type {{target: HTMLInputElement}} */ { target }) => setName(target.value)}
        />
      </label>
      <div class="actions">
        <a class="button" href=${link('config')}>${t('Cancel')}</a>
        <button class="main">${t('Continue')}</button>
      </div>
    </form>
  `;
}

export function ConfigPage() {
  const id = { kind: param('kind'), name: param('name') };
  const others = param('mode') === 'new' && !settings.isReadOnly ? NewEntry : EntryList;
  return html`
    <${id.kind && id.name ? EntryPage : others} key=${id.name && JSON.stringify(id)} id=${id} />
  `;
}
