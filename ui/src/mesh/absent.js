// Finds the services that an entry sends requests to and that do not exist. The servers accept
// such an entry, because the service may come later, but often its name is mistyped.
import { isPartial, send } from '../api.js';
import { shownDatacenter } from '../route.js';
import { t, visible } from '../text.js';
import { foldCase, idOf } from './entries.js';

/** A warning counts the others. */
const NAMES_MAX = 10;

/** The other services of this datacenter that it routes, splits, redirects or fails over to.
 * @param {ConfigEntry} entry As the servers would store it. @returns {string[]} */
function targetsOf({ Name = '', Routes, Splits, Redirect, Failover }) {
  const failovers = Object.values(Failover ?? {});
  const targets = [
    ...(Routes ?? []).map((/** @type {any} */ route) => route.Destination),
    ...(Splits ?? []),
    Redirect,
    ...failovers.filter((failover) => !failover.Datacenters?.length),
    ...failovers.flatMap((failover) => failover.Targets ?? []),
  ];
  const names = targets
    .filter((target) => target?.Service && !target.Peer)
    .filter((target) => (target.Datacenter || shownDatacenter) === shownDatacenter)
    .map((target) => target.Service);
  return [...new Set(names)].filter((name) => foldCase(name) !== foldCase(Name));
}

/** A warning about the targets without an instance and without an entry, if there are any.
 * @param {ConfigEntry} entry @returns {Promise<string[]>} */
export async function absentTargetWarnings(entry) {
  const targets = targetsOf(entry);
  if (!targets.length) return [];
  const lists = await Promise.all(
    ['catalog/services', 'config/'].map((path) => send('GET', path)),
  ).catch(() => null);
  if (!lists) return [t('Whether the targets of this entry exist could not be checked.')];
  const [services, entries] = lists.map(({ data }) => data);
  const entryNames = entries.map((/** @type {ConfigEntry} */ other) => idOf(other).name);
  const known = new Set([...Object.keys(services), ...entryNames].map(foldCase));
  const absent = targets.filter((name) => !known.has(foldCase(name)));
  if (!absent.length) return [];
  const shown = absent.slice(0, NAMES_MAX).map((name) => visible(name, 80));
  if (absent.length > NAMES_MAX) shown.push(t('and {n} more', { n: absent.length - NAMES_MAX }));
  const values = { names: shown.join(', '), datacenter: shownDatacenter };
  return [
    lists.some(({ headers }) => isPartial(headers))
      ? t(
          'This token sees no instance and no entry of {names} in {datacenter}. Check the spelling.',
          values,
        )
      : t(
          'There is no instance and no entry of {names} in {datacenter}, so requests sent there will fail. Check the spelling.',
          values,
        ),
  ];
}
