// A new check is critical until its first result, although nothing has failed. The rows of lists
// do not tell the two apart, so this asks for the full checks where one might be that new.
import { useLive } from '../live.js';
import { query } from '../route.js';
import { t } from '../text.js';
import { filterString, isMaintenance, neutral } from './basics.js';

/** The nodes of one request, whose names are part of its URL. */
const NODES_MAX = 20;

/** @typedef {{Node: string, CheckID: string, ServiceID: string, Status: string, Output: string}} NodeCheck */
/** @typedef {NodeCheck & {Type: string, CreateIndex: number, ModifyIndex: number}} CatalogCheck */
/** @typedef {ReturnType<typeof usePendingChecks>} PendingChecks */

/** @param {NodeCheck} check */
const isSilentlyCritical = (check) =>
  check.Status === 'critical' && !check.Output && !isMaintenance(check);

/** Without a type, a check was written straight to the catalog, and its status is deliberate.
 * @param {CatalogCheck} check */
const hasNoResult = (check) =>
  isSilentlyCritical(check) && !!check.Type && check.CreateIndex === check.ModifyIndex;

/** @param {NodeCheck[]} shown The checks that the page shows. */
export function usePendingChecks(shown) {
  const nodes = [...new Set(shown.filter(isSilentlyCritical).map((check) => check.Node))];
  const filter = nodes
    .slice(0, NODES_MAX)
    .map((node) => `Node == ${filterString(node)}`)
    .join(' or ');
  /** @type {Loaded<CatalogCheck[]>[]} */
  const [{ data: critical = [] }] = useLive(
    [!!filter && `health/state/critical${query({ filter })}`],
    false,
  );
  /** @param {NodeCheck} check */
  const has = (check) =>
    isSilentlyCritical(check) &&
    critical.some(
      (full) => full.Node === check.Node && full.CheckID === check.CheckID && hasNoResult(full),
    );
  /** True if no other check makes the node or the instance of this one critical.
   * @param {NodeCheck} check */
  const isOnlyCause = (check) =>
    has(check) &&
    critical
      .filter((full) => full.Node === check.Node && ['', check.ServiceID].includes(full.ServiceID))
      .every(hasNoResult);
  return { has, isOnlyCause };
}

export const pendingState = () => neutral(t('not run yet'));
