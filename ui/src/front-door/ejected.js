// Why a load balancer sends an instance no requests.
import { clock, relative, seconds, t, user } from '../text.js';

/** @param {Balanced} instance @param {number} at When the agent answered. */
export const whyOut = ({ Out, OutFor, RetryIn }, at) => [
  RetryIn ? [t('failed'), ': ', user(Out.replace(/^.*? s: /, ''))] : user(Out),
  OutFor && `, ${t('since {time}', { time: clock(at - seconds(OutFor) * 1000) })}`,
  RetryIn &&
    `, ${t('tried again {when}', { when: relative(seconds(RetryIn) - (Date.now() - at) / 1000) })}`,
];
