// Translates the API's few fixed strings: default check outputs, and the names of replicated data
// other than key prefixes. Only exact matches are translated. Causes have codes instead.
import { t, user } from '../text.js';

const OUTPUT_CHARS_MAX = 600;
const COPY_NAME_CHARS_MAX = 60;

/** The output of a check, or the reason for maintenance or a drain. @param {string} output */
export function checkOutput(output) {
  switch (output) {
    case 'no output yet':
      return t('no output yet');
    case 'Maintenance mode is enabled for this node, but no reason was provided. This is a default message.':
      return t('The node is in maintenance, and no reason was given.');
    case 'Maintenance mode is enabled for this service, but no reason was provided. This is a default message.':
      return t('The service is in maintenance, and no reason was given.');
    case 'Load balancers prefer other instances.':
      return t('Load balancers prefer other instances.');
    default:
      return user(output, OUTPUT_CHARS_MAX);
  }
}

/** The name of the data that is copied from another datacenter. @param {string} name */
export function copyName(name) {
  switch (name) {
    case 'tokens and policies':
      return t('tokens and policies');
    case 'mesh entries':
      return t('mesh entries');
    default:
      return user(name, COPY_NAME_CHARS_MAX);
  }
}
