// A new check is critical until its first result, although nothing has failed. The servers say
// which rows of a list fail for that reason alone. Older ones cannot, and their rows stay critical.
import { useLive } from '../live.js';
import { query } from '../route.js';
import { t } from '../text.js';
import { neutral } from './basics.js';

/** The longest page that the API returns. */
export const ROWS_MAX = 1000;

/** @typedef {{Node: string, CheckID: string, Status: string}} NodeCheck */
/** @typedef {{has: (check: NodeCheck) => boolean, hasSidecarOf: (instance: WhyInstance) => boolean}} PendingChecks */

/** The path of the pending rows among those that `params` selects.
 * @param {string} list @param {Params} params @param {number} limit */
export const pendingPath = (list, params = {}, limit = ROWS_MAX) =>
  `list/${list}${query({ ...params, status: 'pending', offset: '', limit })}`;

/** @param {{Status: string} | undefined} row */
const isCritical = (row) => row?.Status === 'critical';

/** @param {NodeCheck[]} shown The checks that the page shows.
 * @param {Params} params Those that select these checks.
 * @param {WhyInstance[]} instances The instances that the page shows with their sidecars.
 * @returns {PendingChecks} */
export function usePendingChecks(shown, params, instances = []) {
  const [checks, sidecars] = useLive(
    [
      shown.some(isCritical) && pendingPath('checks', params),
      instances.some(({ Sidecar }) => isCritical(Sidecar)) && pendingPath('instances'),
    ],
    false,
  );
  return {
    has: (check) =>
      isCritical(check) &&
      !!checks.data?.Rows.some(
        (/** @type {Check} */ row) => row.Node === check.Node && row.CheckID === check.CheckID,
      ),
    hasSidecarOf: ({ Node, Sidecar }) =>
      isCritical(Sidecar) &&
      !!sidecars.data?.Rows.some(
        (/** @type {Instance} */ row) => row.Node === Node && row.ID === Sidecar?.ID,
      ),
  };
}

export const pendingState = () => neutral(t('not run yet'));
