// The API calls everything passing that has no failing check, even if it has no check at all. This
// finds out which of the shown rows have none, so that a green word always rests on a check. It
// also finds the rows whose checks have not run yet, so that a red word always rests on a failure.
import { get } from '../api.js';
import { useEffect, useState } from '../lib.js';
import { query } from '../route.js';
import { t } from '../text.js';
import { filterString, isMaintenance, neutral, state } from './basics.js';
import { pendingPath, pendingState } from './pending.js';

/** @typedef {{Name?: string, Node?: string, ID?: string, CheckID?: string, Status: Health, Instances?: Counts | number, Problem?: Check | null}} HealthRow */
/** @typedef {'nodes' | 'services' | 'instances' | 'checks'} HealthList */

/** The names of one request, as part of its URL. Reverse proxies often allow 8 kB for all of it. */
const NAMES_BYTES_MAX = 5000;

/** The instances for which `hasOwnCheck` is false. */
const WITHOUT_OWN_CHECK =
  '(Checks is empty or (Service.ID != "consul" and not Checks.ServiceID matches "."))';

/** The checks of a node say nothing about its instances, except `consul`, which is its agent.
 * @param {string} id That of the instance. @param {{ServiceID: string}[]} checks */
export const hasOwnCheck = (id, checks) =>
  checks.some((check) => check.ServiceID || id === 'consul');

/** @param {HealthRow} row */
const nameOf = (row) => row.Name ?? row.ID ?? '';

/** @param {HealthRow} row */
const keyOf = ({ Name, Node, ID, CheckID }) =>
  Node ? JSON.stringify([Node, ID ?? CheckID]) : Name;

/** @param {string} field @param {string[]} values */
const anyOf = (field, values) =>
  `(${values.map((value) => `${field} == ${filterString(value)}`).join(' or ')})`;

/** @param {HealthRow} row */
const passingOf = ({ Status, Instances }) =>
  typeof Instances === 'object' ? Instances.Passing : Number(Status === 'passing');

/** For each row, how many of its nodes or instances pass only because nothing checks them.
 * @param {HealthList} list @param {HealthRow[]} rows At most a page.
 * @param {Params} params Those that selected the rows. @returns {Promise<number[]>} */
async function countUnchecked(list, rows, params) {
  const names = rows.map(nameOf);
  if (list === 'nodes') {
    const filter = `ServiceID == "" and ${anyOf('Node', names)}`;
    /** @type {Check[]} */
    const checks = await get(`health/state/any${query({ filter, stale: 1 })}`);
    return rows.map((row) => Number(!checks.some((check) => check.Node === row.Name)));
  }
  const filter = [
    WITHOUT_OWN_CHECK,
    anyOf(list === 'services' ? 'Service.Service' : 'Service.ID', names),
    ...(params.filter ? [`(${params.filter})`] : []),
  ].join(' and ');
  const wanted = { ...params, filter, status: '', offset: '', limit: 1000, stale: 1, cached: 1 };
  /** @type {Page<HealthRow>} */
  const { Rows } = await get(`list/${list}${query(wanted)}`);
  const counts = new Map(Rows.map((row) => [keyOf(row), passingOf(row)]));
  return rows.map((row) => counts.get(keyOf(row)) ?? 0);
}

/** For each row, its `Unchecked`. It is absent if the request fails, or has no room for a name.
 * @param {HealthList} list @param {HealthRow[]} rows @param {Params} params */
async function findUnchecked(list, rows, params) {
  if (list === 'checks') return rows.map(() => 0);
  let room = NAMES_BYTES_MAX;
  const asked = rows.filter(passingOf).filter((row) => {
    const { length } = query({ name: nameOf(row) });
    if (length > room) return false;
    room -= length;
    return true;
  });
  const counts = asked.length ? await countUnchecked(list, asked, params).catch(() => []) : [];
  return rows.map((row) => counts[asked.indexOf(row)]);
}

/** For each row, its `IsPending`.
 * @param {HealthList} list @param {HealthRow[]} rows @param {Params} params */
async function findPending(list, rows, params) {
  if (rows.every((row) => row.Status === 'passing')) return [];
  /** @type {Page<HealthRow> | undefined} */
  const page = await get(pendingPath(list, { ...params, stale: 1 })).catch(() => undefined);
  const pending = new Set(page?.Rows.map(keyOf));
  return rows.map((row) => pending.has(keyOf(row)));
}

/** The rows with their `Unchecked` and `IsPending`.
 * @template {HealthRow} Row @param {HealthList} list @param {Row[]} rows @param {Params} params
 * @returns {Promise<(Row & CheckCoverage)[]>} */
export async function withCoverage(list, rows, params = {}) {
  const [unchecked, pending] = await Promise.all([
    findUnchecked(list, rows, params),
    findPending(list, rows, params),
  ]);
  return rows.map((row, at) => ({ ...row, Unchecked: unchecked[at], IsPending: pending[at] }));
}

/** The same for a page that stays current. It asks again with other rows, and with new data.
 * @template {HealthRow} Row @param {HealthList} list @param {Row[] | undefined} rows
 * @param {unknown} version That of the data. @param {Params} params
 * @returns {(Row & CheckCoverage)[] | undefined} */
export function useCheckCoverage(list, rows, version, params = {}) {
  const [known, setKnown] = useState(/** @type {Map<unknown, CheckCoverage>} */ (new Map()));
  useEffect(() => {
    let isWanted = true;
    withCoverage(list, rows ?? [], { ...params, cached: 1 }).then(
      (all) => isWanted && setKnown(new Map(all.map((row) => [keyOf(row), row]))),
    );
    return () => {
      isWanted = false;
    };
  }, [version, rows?.map(keyOf).join('\n')]);
  return rows?.map((row) => {
    const { Unchecked, IsPending } = known.get(keyOf(row)) ?? {};
    return { ...row, Unchecked, IsPending: IsPending && row.Status !== 'passing' };
  });
}

/** The state of a node, an instance, a service or a check. It is green only if all of it is checked.
 * @param {HealthRow & CheckCoverage} row */
export function checkedState(row) {
  if (row.IsPending) return pendingState();
  if (row.Status !== 'passing' || row.Unchecked === 0) return state(row.Status);
  return neutral(row.Unchecked === passingOf(row) ? t('not checked') : t('not failing'));
}

/** Maintenance makes a check critical, but is not an outage.
 * @param {HealthRow & CheckCoverage & {Problem: Check | null}} row A node or an instance. */
export const stateOf = (row) =>
  row.Problem && isMaintenance(row.Problem)
    ? state('warning', t('in maintenance'))
    : checkedState(row);
