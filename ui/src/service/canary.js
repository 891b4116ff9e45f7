// Sliders for the weights of a service's splitter. A change is shown before it is written, and is
// written only if the entry is still the one that was shown.
import { send } from '../api.js';
import { html, useState } from '../lib.js';
import { Write, needs } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { Table } from '../parts/table.js';
import { canWrite, toWrite } from '../permissions.js';
import { query } from '../route.js';
import { number, rich, t, user, visible } from '../text.js';
import { joined } from './matches.js';
import { percent } from './section.js';
import { targetName, targetState } from './targets.js';
import { hundredths, withWeight } from './weights.js';

/** @typedef {ReturnType<typeof useSplitDraft>} SplitDraft */
/** @typedef {{entry: SplitterEntry, draft: SplitDraft, health: (TargetHealth | undefined)[],
 *   callsPerMinute: number}} CanaryProps */

/** @param {SplitterEntry} entry */
const toSplit = ({ Name }) => toWrite('service', Name);

/** @param {SplitterEntry} entry */
const splitNames = ({ Name, Splits }) =>
  Splits.map((split) =>
    targetName({ service: split.Service || Name, subset: split.ServiceSubset }),
  );

/** @param {SplitterEntry} entry */
const destinations = ({ Splits }) =>
  JSON.stringify(Splits.map((split) => [split.Service, split.ServiceSubset]));

/** A splitter that is not stored yet has no index, so its splits count too.
 * @param {SplitterEntry | undefined} entry */
const versionOf = (entry) => JSON.stringify([entry?.ModifyIndex, entry?.Splits]);

/** The weights that the user has set. They outlast a change of the entry that keeps its splits, but
 * cannot be saved until the user has acknowledged that change.
 * @param {SplitterEntry | undefined} entry */
export function useSplitDraft(entry) {
  const [lastEdit, setEdit] = useState(/** @type {SplitEdit | null} */ (null));
  const isCurrent = versionOf(lastEdit?.base) === versionOf(entry);
  // An edit that changed nothing must not bring old weights back.
  const edit = isCurrent || lastEdit?.isChanged ? lastEdit : null;
  const isOutdated = !!edit && !isCurrent;
  const stored = entry?.Splits.map((split) => hundredths(split.Weight)) ?? [];
  const own = entry && edit?.destinations === destinations(entry) ? edit : null;
  const weights = own?.weights ?? stored;
  const differs = (/** @type {number[]} */ next) =>
    next.some((weight, at) => weight !== stored[at]);
  return {
    weights,
    isChanged: differs(weights),
    isOutdated,
    /** What is being typed stays as it is. @param {number} at */
    textOf: (at) => (own?.at === at ? own.text : String(weights[at] / 100)),
    reset: () => setEdit(null),
    acknowledge: () => setEdit(own && entry && differs(weights) ? { ...own, base: entry } : null),
    /** @param {number} at @param {string} text A percentage. */
    set(at, text) {
      if (!entry) return;
      // A slider that goes to its end and back leaves the others as it found them.
      const start = own?.at === at ? own.start : weights;
      const isValid = text !== '' && Number(text) >= 0 && Number(text) <= 100;
      const main = stored.indexOf(Math.max(...stored));
      const next = isValid
        ? withWeight(start, { at, weight: hundredths(Number(text)), main })
        : weights;
      setEdit({
        base: edit?.base ?? entry,
        destinations: destinations(entry),
        at,
        text,
        start,
        weights: next,
        isChanged: isOutdated || differs(next),
      });
    },
  };
}

/** @param {CanaryProps} props */
export function Canary(props) {
  const { entry, draft } = props;
  const isReady = draft.isChanged && !draft.isOutdated;
  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    if (isReady) review(props);
  }
  return html`
    <form class="canary" aria-labelledby="canary" onSubmit=${submit}>
      <h3 id="canary">${entry.ModifyIndex ? t('Change the split') : t('Start a canary')}</h3>
      ${draft.isOutdated && conflictNotice(props)}
      ${splitNames(entry).map((name, at) => slider(name, at, props))}
      <div class="actions">
        <${Write} permission=${toSplit(entry)} type="submit" class="main" aria-disabled=${!isReady}>
          ${t('Preview the change')}
        <//>
        <${Write}
          permission=${toSplit(entry)}
          aria-disabled=${!draft.isChanged}
          onClick=${draft.reset}
        >
          ${t('Reset')}
        <//>
      </div>
      ${canWrite(toSplit(entry)) === false && needs('service:write')}
    </form>
  `;
}

/** @param {CanaryProps} props */
function conflictNotice({ entry, draft }) {
  const shares = splitNames(entry).map((name, at) => [
    user(name),
    ` ${percent(entry.Splits[at].Weight)}`,
  ]);
  return html`
    <div class="notice warning" role="status">
      <p>
        ${rich('Somebody else changed this split while you edited it. It is now: {shares}', { shares: joined(shares) })}
      </p>
      <div class="actions">
        <${Write} permission=${toSplit(entry)} onClick=${draft.reset}>${t('Discard my change')}<//>
        <${Write} permission=${toSplit(entry)} onClick=${draft.acknowledge}>
          ${t('Continue with my change')}
        <//>
      </div>
    </div>
  `;
}

/** @param {string} name @param {number} at @param {CanaryProps} props */
function slider(name, at, { entry, draft }) {
  const value = draft.weights[at] / 100;
  const shared = {
    min: 0,
    max: 100,
    disabled: !canWrite(toSplit(entry)),
    onInput: (/** @type {{currentTarget: HTMLInputElement}} */ event) =>
      draft.set(at, event.currentTarget.value),
  };
  return html`
    <div class="weight">
      <label for="weight-${at}">${user(name)}</label>
      <input
        id="weight-${at}"
        type="range"
        ...${shared}
        value=${value}
        aria-valuetext=${percent(value)}
      />
      <span>
        <input
          type="number"
          step="0.01"
          required
          ...${shared}
          value=${draft.textOf(at)}
          aria-label=${t('Percentage for {name}', { name })}
        />
        ${' %'}
      </span>
    </div>
  `;
}

/** @param {CanaryProps} props */
function review({ entry, draft, health, callsPerMinute }) {
  const rows = splitNames(entry).map((name, at) => ({
    at,
    name,
    before: entry.Splits[at].Weight,
    after: draft.weights[at] / 100,
    health: health[at],
  }));
  const starved = rows.filter((row) => row.after > 0 && row.health?.healthy === 0);
  const estimate = (/** @type {number} */ share) =>
    callsPerMinute > 0 &&
    html`
      <span class="note quiet">
        ${t('about {n}/min', { n: number(Math.round((callsPerMinute * share) / 100)) })}
      </span>
    `;
  /** @type {Column<typeof rows[0]>[]} */
  const columns = [
    { title: t('target'), cell: (row) => user(row.name) },
    { title: t('instances'), cell: (row) => targetState(row.health) ?? t('not checked') },
    {
      title: t('before'),
      class: 'number',
      cell: (row) => [percent(row.before), estimate(row.before)],
    },
    {
      title: t('after'),
      class: 'number',
      cell: (row) => html`
        <b>${percent(row.after)}</b>
        ${estimate(row.after)}
      `,
    },
  ];
  ask({
    title: t('Change the split of {name}?', { name: visible(entry.Name, 80) }),
    body: html`
      <div class="cards split-preview">
        <${Table}
          rows=${rows}
          columns=${columns}
          id=${(/** @type {{at: number}} */ row) => row.at}
        />
      </div>
      ${starved.map(
        (row) => html`
          <p class="notice warning">
            ${t('{name} has no healthy instance. Without a failover, {share} of the requests will fail.', { name: row.name, share: percent(row.after) })}
          </p>
        `,
      )}
      <p>${t('Proxies in all datacenters apply it at once. Only the weights change.')}</p>
    `,
    button: t('Save'),
    isDangerous: starved.length > 0,
    async run() {
      const Splits = entry.Splits.map((split, at) => ({ ...split, Weight: rows[at].after }));
      const path = `config${query({ cas: entry.ModifyIndex })}`;
      const { data: isSaved } = await send('PUT', path, { body: { ...entry, Splits } });
      if (!isSaved) return t('Nothing was saved: somebody else changed this split first.');
      draft.reset();
      return t('Saved.');
    },
  });
}
