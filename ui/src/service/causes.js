// Why calls in the mesh fail, in the reader's language.
import { t } from '../text.js';

/** @param {string | undefined} code */
export function callFailureText(code) {
  switch (code) {
    case 'no-instance':
      return t('no healthy instance');
    case 'at-limit':
      return t('all instances are at their limit of requests');
    case 'unreachable':
      return t('cannot connect to an instance');
    case 'timeout':
      return t('no response in time');
    case 'broken':
      return t('the connection broke');
    case 'application-down':
      return t('its proxy cannot reach the application');
    case 'error-responses':
      return t('the service responds with errors');
    default:
      return t('the cause is unknown');
  }
}

/** `/v1/connect/traffic` has a fixed English text in place of each code. */
const CODES = new Map([
  ['no healthy instance', 'no-instance'],
  ['all instances are at their limit of requests', 'at-limit'],
  ['cannot connect to an instance', 'unreachable'],
  ['no response in time', 'timeout'],
  ['the connection broke', 'broken'],
  ['its proxy cannot reach the application', 'application-down'],
  ['the service responds with errors', 'error-responses'],
]);

/** @param {string} [cause] */
export const causeText = (cause = '') =>
  CODES.has(cause) ? callFailureText(CODES.get(cause)) : cause;
