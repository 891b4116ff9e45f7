// Warns about a value that should be JSON or YAML, but is not. The key's name or its old value
// tells the format. Only the syntax is checked, so the tags of any application are fine.
import { useEffect, useState } from '../lib.js';
import { settings } from '../route.js';
import { t } from '../text.js';

/** @typedef {{name: string, before: string, after: string}} EditedValue */

/** After any comments, a document marker or the first key of a mapping. */
const YAML_START = /^(?:[ \t]*(?:#.*)?\n)*(?:---|[\w.-]+:)(?:\s|$)/;

/** @param {string} text */
function jsonError(text) {
  try {
    JSON.parse(text.replace(/^\uFEFF/, ''));
    return '';
  } catch (error) {
    return String(error);
  }
}

/** @param {typeof import('js-yaml')} yaml @param {string} text */
function yamlError({ YAMLException, parseEvents }, text) {
  try {
    parseEvents(text, {});
    return '';
  } catch (error) {
    if (!(error instanceof YAMLException && error.mark)) return String(error);
    return t('Line {line}: {reason}', { line: error.mark.line + 1, reason: error.reason });
  }
}

/** Empty if nothing is wrong. @param {EditedValue} value */
async function warningFor({ name, before, after }) {
  const isNamedYaml = /\.ya?ml$/i.test(name);
  const wasJson = /^\s*[{[]/.test(before) && !jsonError(before);
  if (name.endsWith('.json') || (wasJson && !isNamedYaml)) {
    const error = jsonError(after);
    return error && `${t('This is not valid JSON.')} ${error}`;
  }
  if (!isNamedYaml && !YAML_START.test(before)) return '';
  // Few visits need the parser, so it is not part of the first load.
  const yaml = await import(`${settings.base}vendor/yaml.js`).catch(() => null);
  if (!yaml) return t('The YAML could not be checked, because the parser did not load.');
  if (!isNamedYaml && yamlError(yaml, before)) return '';
  const error = yamlError(yaml, after);
  return error && `${t('This is not valid YAML.')} ${error}`;
}

/** Undefined until the value has been checked.
 * @param {EditedValue | false} value False while the user is still typing. */
export function useSyntaxWarning(value) {
  const [warning, setWarning] = useState(/** @type {string | undefined} */ (undefined));
  useEffect(
    () => {
      let isWanted = true;
      if (value) warningFor(value).then((found) => isWanted && setWarning(found));
      return () => {
        isWanted = false;
        setWarning(undefined);
      };
    },
    value ? [value.name, value.before, value.after] : [],
  );
  return warning;
}
