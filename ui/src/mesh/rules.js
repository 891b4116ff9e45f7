// The form for the HTTP rules of one intention. It saves the whole entry of the destination.
import { html, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Head, refusal } from '../parts/basics.js';
import { draftOf, useKeptDraft } from '../parts/draft.js';
import { useKeptFocus } from '../parts/table.js';
import { link, query } from '../route.js';
import { t, user } from '../text.js';
import {
  INTENTIONS_KIND,
  entryLink,
  findEntry,
  findSource,
  textOf,
  withDecision,
} from './entries.js';
import { waiting } from './frame.js';
import { ruleText } from './intentions.js';
import { EntryForm } from './review.js';
import { RuleFields } from './rule.js';

/** @typedef {{id: number, rule: IntentionRule}} Row Its id stays when it moves. */
/** @typedef {{base: IntentionSource | null, rows: Row[]}} RulesDraft */

const newRule = (Action = 'allow') => ({ Action, HTTP: { PathPrefix: '/' } });

/** An intention without rules starts with one that does the same.
 * @param {IntentionSource | null} base @returns {RulesDraft} */
const draftFrom = (base) => ({
  base,
  rows: (base?.Permissions ?? [newRule(base?.Action)]).map((rule, id) => ({ id, rule })),
});

/** @param {unknown} one @param {unknown} other */
const differ = (one, other) => JSON.stringify(one) !== JSON.stringify(other);

/** @param {{rows: Row[], onRows: (rows: Row[]) => void}} props */
function RuleList({ rows, onRows }) {
  useKeptFocus();
  /** @param {number} from @param {number} to */
  const swapped = (from, to) => rows[to] && rows.with(from, rows[to]).with(to, rows[from]);
  /** @param {string} title @param {Row[] | undefined | false} next The rows after a click. */
  const button = (title, next) => html`
    <button type="button" aria-disabled=${!next} onClick=${() => next && onRows(next)}>
      ${title}
    </button>
  `;
  const added = { id: Math.max(...rows.map(({ id }) => id)) + 1, rule: newRule('deny') };
  return html`
    <ol class="rules">
      ${rows.map(
        ({ id, rule }, at) => html`
          <li key=${id}>
            <div role="group" aria-label=${t('Rule {n}', { n: at + 1 })}>
              <div class="head">
                <b>${t('Rule {n}', { n: at + 1 })}</b>
                <div class="actions">
                  ${button(t('Move up'), swapped(at, at - 1))}
                  ${button(t('Move down'), swapped(at, at + 1))}
                  ${button(t('Remove'), rows.length > 1 && rows.toSpliced(at, 1))}
                </div>
              </div>
              <${RuleFields}
                rule=${rule}
                onRule=${(/** @type {IntentionRule} */ next) => onRows(rows.with(at, { id, rule: next }))}
              />
            </div>
          </li>
        `,
      )}
    </ol>
    ${button(t('Add rule'), [...rows, added])}
  `;
}

/** @param {IntentionSource | null} theirs @param {() => void} keepMine @param {() => void} takeTheirs */
const conflictNotice = (theirs, keepMine, takeTheirs) => html`
  <p><b>${t('Somebody else changed this intention meanwhile.')}</b></p>
  ${theirs && draftFrom(theirs).rows.map(({ rule }) => ruleText(rule))}
  <div class="actions">
    <button type="button" onClick=${takeTheirs}>${t('Start again from theirs')}</button>
    <button type="button" onClick=${keepMine}>${t('Keep my rules')}</button>
  </div>
`;

/** @param {IntentionNames & {entry: ConfigEntry | null, title: string, children: View}} props */
function RulesForm({ source, destination, entry, title, children }) {
  const own = findSource(entry, source);
  const place = `rules ${JSON.stringify([source, destination])}`;
  const [draft, setDraft] = useState(
    /** @returns {RulesDraft} */ () => draftOf(place) ?? draftFrom(own),
  );
  const isChanged = differ(draft, draftFrom(draft.base));
  useKeptDraft(place, isChanged && draft);
  const Permissions = draft.rows.map(({ rule }) => rule);
  const keepMine = () => setDraft({ ...draft, base: own });
  return html`
    <${EntryForm}
      title=${title}
      place=${place}
      base=${entry}
      text=${textOf(withDecision(entry, { source, destination }, { Permissions }))}
      isChanged=${isChanged}
      back=${link('intentions')}
      conflict=${differ(own, draft.base) && conflictNotice(own, keepMine, () => setDraft(draftFrom(own)))}
    >
      ${children}
      <${RuleList}
        rows=${draft.rows}
        onRows=${(/** @type {Row[]} */ rows) => setDraft({ ...draft, rows })}
      />
    <//>
  `;
}

/** @param {string} destination */
const protocolNotice = (destination) => html`
  <p class="notice warning">
    ${user(t('The protocol of {name} is tcp. Rules need http, http2 or grpc.', { name: destination }), 400)}${' '}
    <a href=${entryLink({ kind: 'service-defaults', name: destination }, 'edit')}>
      ${t('Set the protocol')}
    </a>
  </p>
`;

/** @param {IntentionNames} props */
export function RulesPage({ source, destination }) {
  const [entries, chain, traffic] = useLive([
    `config/${INTENTIONS_KIND}`,
    /^\w[\w.-]*$/.test(destination) && `discovery-chain/${destination}`,
    `connect/traffic${query({ service: destination })}`,
  ]);
  const title = t('HTTP rules for {pair}', { pair: `${source} → ${destination}` });
  if (!entries.data)
    return html`
      <${Head} title=${title}><a href=${link('intentions')}>${t('Intentions')}</a><//>
      ${refusal(entries)} ${waiting(entries)}
    `;
  /** @type {Record<string, string>} */
  const fallbacks = {
    allow: t('A request that matches no rule is allowed by default. End with a rule that denies.'),
    deny: t('A request that matches no rule is denied by default.'),
  };
  return html`
    <${RulesForm}
      source=${source}
      destination=${destination}
      entry=${findEntry(entries.data, { kind: INTENTIONS_KIND, name: destination })}
      title=${title}
    >
      ${chain.data?.Chain.Protocol === 'tcp' && protocolNotice(destination)}
      <p>
        ${t('The first rule whose conditions all match decides. A rule without methods matches every method.')}${' '}
        ${fallbacks[traffic.data?.DefaultAction]}
      </p>
    <//>
  `;
}
