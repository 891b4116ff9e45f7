// Rates and shares of calls. Servers that have just begun to count have less than a minute of them.

export const MINUTE_S = 60;
/** A proxy reports this often, so its first report may cover as much. */
const REPORT_INTERVAL_S = 10;

/** The time by which to divide the calls that were counted in this many seconds.
 * @param {number} seconds */
export const minutesOf = (seconds) => Math.max(REPORT_INTERVAL_S, seconds) / MINUTE_S;

/** The time that the counts of the last hour cover. Older servers tell only the last minute.
 * @param {{Now?: number, Since?: number}} traffic */
export const countedMinutes = ({ Now, Since }) => (Now && Since ? minutesOf(Now - Since) : 1);

/** The time that the counts of the last minute cover. @param {{Now?: number, Since?: number}} traffic */
export const latestMinutes = (traffic) => Math.min(1, countedMinutes(traffic));

/** Rounding makes neither "none" of a few nor "all" of most. @param {number} share From 0 to 100. */
export function errorShare(share) {
  if (share > 0 && share < 0.1) return '<0.1%';
  return share > 99.9 && share < 100 ? '>99.9%' : `${Number(share.toFixed(1))}%`;
}
