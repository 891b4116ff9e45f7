// Why calls fail, in the reader's language. The API has a fixed set of English texts for that.
import { t } from '../text.js';

/** @param {string} [cause] */
export const causeText = (cause = '') =>
  new Map([
    ['no healthy instance', t('no healthy instance')],
    [
      'all instances are at their limit of requests',
      t('all instances are at their limit of requests'),
    ],
    ['cannot connect to an instance', t('cannot connect to an instance')],
    ['no response in time', t('no response in time')],
    ['the connection broke', t('the connection broke')],
    ['its proxy cannot reach the application', t('its proxy cannot reach the application')],
    ['the service responds with errors', t('the service responds with errors')],
  ]).get(cause) ?? cause;
