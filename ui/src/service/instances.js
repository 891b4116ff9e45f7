// The instances of a service: what each is, who gets it, and if not, why not.
import { whyOut } from '../front-door/ejected.js';
import { html } from '../lib.js';
import { bold, neutral, nodeAnchor, note, since, state, tagList } from '../parts/basics.js';
import { hasOwnCheck } from '../parts/checked.js';
import { pendingState } from '../parts/pending.js';
import { go, here, param } from '../route.js';
import { rich, t, user } from '../text.js';
import { Details, sidecarAnchor } from './details.js';
import { joined } from './matches.js';

/** The details have all of the metadata, and all checks. */
const META_MAX = 4;
const REASONS_MAX = 10;

/** @typedef {{service: string, why: Why, at: number, failing: Check[], pending: PendingChecks,
 *   failsInDns: boolean}} InstanceContext */
/** @typedef {import('../parts/pending.js').PendingChecks} PendingChecks */

/** As in the lists, an unknown status is a warning. @param {{Status: string}[]} checks @returns {Health} */
function worstOf(checks) {
  if (checks.some((check) => check.Status === 'critical')) return 'critical';
  return checks.every((check) => check.Status === 'passing') ? 'passing' : 'warning';
}

/** As in the list of services, an instance is no better than its sidecar. @param {WhyInstance} instance */
export const statusOf = ({ Checks, Sidecar }) => worstOf(Sidecar ? [...Checks, Sidecar] : Checks);

/** A sidecar follows the checks of its instance, and that is no fault of its own.
 * @param {WhyInstance} instance @param {PendingChecks} pending */
export const hasFailingSidecar = (instance, pending) =>
  statusOf(instance) !== worstOf(instance.Checks) && !pending.hasSidecarOf(instance);

/** @param {WhyInstance} instance */
export const isUnchecked = (instance) =>
  !hasOwnCheck(instance.ID, instance.Checks) && statusOf(instance) === 'passing';

/** @param {WhyInstance} instance */
export const checksOf = ({ Node, Checks }) => Checks.map((check) => ({ ...check, Node }));

/** True if it does not pass only because a check has not run yet.
 * @param {WhyInstance} instance @param {PendingChecks} pending */
export function isPending(instance, pending) {
  const others = checksOf(instance).filter((check) => !pending.has(check));
  const isWaiting = others.length < instance.Checks.length || pending.hasSidecarOf(instance);
  return isWaiting && worstOf(others) === 'passing';
}

/** @param {WhyInstance} instance @param {PendingChecks} pending */
function instanceState(instance, pending) {
  if (isPending(instance, pending)) return pendingState();
  return isUnchecked(instance) ? neutral(t('not checked')) : state(statusOf(instance));
}

/** The worst come first. @param {WhyInstance} instance */
const rank = (instance) => ['critical', 'warning', 'passing'].indexOf(statusOf(instance));

/** @param {InstanceContext} context */
export const instanceList = (context) =>
  context.why.Instances.length > 0 &&
  html`
    <ul class="instance-list" aria-label=${t('instances')}>
      ${context.why.Instances.toSorted((one, other) => rank(one) - rank(other)).map((instance) => instanceItem(instance, context))}
    </ul>
  `;

/** @param {WhyInstance} instance @param {InstanceContext} context */
function instanceItem(instance, { service, why, at, failing, pending, failsInDns }) {
  const { Node, ID, DNS, Passing, Sidecar } = instance;
  const key = `${Node}/${ID}`;
  const isOpen = param('open') ? param('open') === key : why.Instances.length === 1;
  const balanced = why.Balancers?.flatMap(({ Listen, Instances }) =>
    Instances.filter((it) => it.Node === Node && it.ID === ID).map((it) => ({ Listen, ...it })),
  );
  const lines = problems(instance, { balanced, failing, pending, at });
  /** @param {boolean} isIn @param {string} yes @param {string} no */
  function verdict(isIn, yes, no) {
    if (isIn) return state('passing', yes);
    return isPending(instance, pending) ? neutral(no) : state('critical', no);
  }
  return html`
    <li key=${key}>
      <div class="instance">
        ${instanceState(instance, pending)} ${identity(instance)}
        <div class="verdicts">
          ${dnsDoubt(DNS, failsInDns) || verdict(DNS.In, t('in DNS'), t('not in DNS'))}
          <span title="/v1/health/service?passing">
            ${verdict(Passing.In, t('in health reads'), t('not in health reads'))}
          </span>
          ${Sidecar && verdict(Sidecar.Status !== 'critical', t('in the mesh'), t('not in the mesh'))}
          ${
            balanced &&
            verdict(
              balanced.some((it) => !it.Out),
              t('in the load balancer'),
              t('not in the load balancer'),
            )
          }
        </div>
        <button
          aria-expanded=${isOpen}
          onClick=${() => go(here({ open: isOpen ? 'none' : key }), true)}
        >
          ${t('Details and actions')}
        </button>
      </div>
      ${
        lines.length > 0 &&
        html`
          <ul class="instance-problems">
            ${lines.map(
              (line) => html`
                <li>${line}</li>
              `,
            )}
          </ul>
        `
      }
      ${
        isOpen &&
        html`
          <${Details} service=${service} instance=${instance} pending=${pending} at=${at} />
        `
      }
    </li>
  `;
}

/** `In` is only what should happen. The agent adds a note if some clients do not get the instance.
 * @param {Verdict} dns @param {boolean} failsInDns */
function dnsDoubt({ In, Notes }, failsInDns) {
  if (!In) return false;
  if (failsInDns) return state('critical', t('DNS lookups fail'));
  return !!Notes?.length && state('warning', t('DNS: see below'));
}

/** @param {WhyInstance} instance */
function identity({ ID, Node, Address, Port, Tags, Meta, Zone, Weight }) {
  const host = Address.includes(':') ? `[${Address}]` : Address;
  const meta = Object.entries(Meta ?? {});
  return html`
    <div>
      <div class="labels">
        ${bold(ID)}${tagList(Tags)}
        ${meta.slice(0, META_MAX).map(
          ([key, value]) => html`
            <span class="meta mono">${user(key, 40)}=${user(value, 40)}</span>
          `,
        )}
        ${
          meta.length > META_MAX &&
          html`
            <span class="quiet">${t('and {n} more', { n: meta.length - META_MAX })}</span>
          `
        }
      </div>
      <div class="quiet">
        ${joined([
          nodeAnchor(Node),
          host &&
            html`
              <span class="mono">${user(host)}${Port > 0 && `:${Port}`}</span>
            `,
          Zone && rich('zone {name}', { name: user(Zone, 40) }),
          t('weight {n}', { n: Weight }),
        ])}
      </div>
    </div>
  `;
}

/** One line for each reason why some clients do not get the instance.
 * @param {WhyInstance} instance
 * @param {{balanced?: (Balanced & {Listen: string})[], failing: Check[], pending: PendingChecks, at: number}} known */
function problems(instance, { balanced = [], failing, pending, at }) {
  const { DNS, Passing, Sidecar } = instance;
  const reasons = new Map(
    [...DNS.Reasons, ...Passing.Reasons].map((it) => [JSON.stringify(it), it]),
  );
  const lines = [
    ...[...reasons.values()]
      .slice(0, REASONS_MAX)
      .map((it) => explain(it, instance, { failing, pending })),
    ...[...(DNS.Notes ?? []), ...(Passing.Notes ?? [])].map((text) => user(text, 400)),
  ];
  if (Sidecar && hasFailingSidecar(instance, pending)) {
    lines.push(html`
      ${rich('Its sidecar {name} is {status}', { name: sidecarAnchor(instance), status: state(Sidecar.Status) })}
      <span class="output mono">${user(Sidecar.Output ?? '', 300)}</span>
    `);
  }
  const ejected = reasons.size ? [] : balanced.filter((it) => it.Out);
  return [...lines, ...ejected.map((it) => [`${it.Listen}: `, whyOut(it, at)])];
}

/** @param {Reason} reason @param {WhyInstance} instance @param {Pick<InstanceContext, 'failing' | 'pending'>} known */
function explain(
  { Kind, CheckID, Notes = '', Status = '', Tag = '', Why = '' },
  instance,
  { failing, pending },
) {
  const check = checksOf(instance).find((it) => it.CheckID === CheckID);
  const listed = failing.find((it) => it.CheckID === CheckID && it.Node === instance.Node);
  const values = { name: bold(check?.Name ?? Tag), status: state(Status), notes: user(Notes) };
  if (Kind === 'node-maintenance') return rich('Its node is in maintenance. {notes}', values);
  if (Kind === 'service-maintenance') return rich('It is in maintenance. {notes}', values);
  if (Kind === 'missing-tag') return rich('It lacks the tag {name}.', values);
  if (Kind === 'not-in-catalog') return t('Its agent has not written it to the catalog yet.');
  if (!check) return user(Why, 400);
  if (check.CheckID.startsWith('_service_drain:')) return t('It is drained.');
  if (pending.has(check)) return rich('The check {name} has not run yet.', values);
  return html`
    ${Kind === 'node-check' ? rich('The check {name} of its node is {status}', values) : rich('Its check {name} is {status}', values)}
    <span class="quiet">${' '}${listed && since(listed)}</span>
    <span class="output mono">${user(check.Output || t('no output yet'), 300)}</span>
    ${note(check.Notes)}
  `;
}
