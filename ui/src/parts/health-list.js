// Reads the lists of services and nodes. The API treats a row as critical if its checks have not
// run yet. This module treats it as pending, in the counts and in the rows.
import { get } from '../api.js';
import { useEffect, useRef, useState } from '../lib.js';
import { useLive } from '../live.js';
import { query } from '../route.js';
import { ROWS_MAX } from './pending.js';
import { PAGE_ROWS } from './table.js';

/** @typedef {'nodes' | 'services'} ListName */
/** @typedef {{Name: string, Status: Health}} NamedRow */
/** `Counts.Critical` does not include the `Pending` rows.
 * @template Row @typedef {Page<Row> & {Pending: number}} HealthPage */

/** The values of `status` that ask for failures, and for which the API also returns pending rows. */
const FAILURE_STATUSES = ['critical', 'failing'];

/** One page of a list, which stays current.
 * @template {NamedRow} Row @param {ListName} list @param {Params} params
 * @returns {Loaded<HealthPage<Row>>} */
export function useHealthList(list, params) {
  /** @type {Loaded<Page<Row>>[]} */
  const [loaded] = useLive([`list/${list}${query(params)}`]);
  const [shown, setShown] = useState(/** @type {HealthPage<Row> | undefined} */ (undefined));
  const rounds = useRef({ started: 0, shown: 0 });
  useEffect(() => {
    const round = ++rounds.current.started;
    /** A slow round still counts, unless a later one has finished first.
     * @param {HealthPage<Row> | undefined} page */
    function show(page) {
      if (round < rounds.current.shown) return;
      rounds.current.shown = round;
      setShown(page);
    }
    const { data } = loaded;
    if (!data) return show(undefined);
    // Older servers cannot select pending rows, so their page is shown as it is.
    separatePending(list, params, data).then(show, () => show({ ...data, Pending: 0 }));
  }, [loaded.data]);
  return { ...loaded, data: loaded.data && shown };
}

/** @template {NamedRow} Row @param {ListName} list @param {Params} params
 * @param {Page<Row>} page The API's response to `params`. @returns {Promise<HealthPage<Row>>} */
async function separatePending(list, params, page) {
  // A response for `status=pending` counts only pending rows, so ask again for all counts.
  const { Counts: all } = params.status === 'pending' ? await readTotals(list, params, '') : page;
  const Pending = all.Critical > 0 ? (await readTotals(list, params, 'pending')).Total : 0;
  // The two responses may be of different ages.
  const Counts = { ...all, Critical: Math.max(0, all.Critical - Pending) };
  if (Pending === 0 || !asksForFailures(params)) return { ...page, Counts, Pending };

  // The API's offsets include pending rows, so this function does the paging itself.
  const start = Number(params.offset ?? 0);
  /** @type {Row[]} */
  const rows = await readRows(list, params, start + PAGE_ROWS);
  const Total = Math.max(rows.length, page.Total - Pending);
  return { Total, Counts, Pending, Rows: rows.slice(start) };
}

/** The rows that `params` selects, from the first on, each with its `IsPending`.
 * @template {NamedRow} Row @param {ListName} list @param {Params} params
 * @returns {Promise<(Row & CheckCoverage)[]>} */
export async function readRows(list, params, rowsMax = Infinity) {
  const pendingNames = await readPendingNames(list, params).catch(() => new Set());
  const rows = [];
  for await (const row of listedRows(list, params)) {
    const IsPending = pendingNames.has(row.Name);
    if (IsPending && asksForFailures(params)) continue;
    rows.push({ ...row, IsPending });
    if (rows.length >= rowsMax) break;
  }
  return rows;
}

/** @param {Params} params */
const asksForFailures = ({ status }) => FAILURE_STATUSES.includes(String(status));

/** A page without rows.
 * @param {ListName} list @param {Params} params @param {string} status
 * @returns {Promise<Page<never>>} */
const readTotals = (list, params, status) =>
  get(`list/${list}${query({ ...params, status, offset: '', limit: 0, stale: 1 })}`);

/** @param {ListName} list @param {Params} params */
async function readPendingNames(list, params) {
  const names = new Set();
  for await (const row of listedRows(list, { ...params, status: 'pending' })) names.add(row.Name);
  return names;
}

/** Yields the rows as the API lists them, and asks for each page only when it is needed.
 * @param {ListName} list @param {Params} params */
async function* listedRows(list, params) {
  let offset = 0;
  while (true) {
    /** @type {Page<any>} */
    const page = await get(
      `list/${list}${query({ ...params, offset, limit: ROWS_MAX, stale: 1 })}`,
    );
    yield* page.Rows;
    offset += page.Rows.length;
    if (page.Rows.length === 0 || offset >= page.Total) return;
  }
}
