// Why a load balancer sends an instance no requests.
import { clock, seconds, t, user } from '../text.js';

/** @param {Balanced} instance @param {number} at When the agent answered. */
export const whyOut = ({ Out, OutFor }, at) => [
  user(Out),
  OutFor && `, ${t('since {time}', { time: clock(at - seconds(OutFor) * 1000) })}`,
];
