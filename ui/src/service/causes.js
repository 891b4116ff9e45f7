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
