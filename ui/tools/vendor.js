// Copies the libraries from node_modules to vendor/, with imports that a browser can follow.
// With --check, it only compares.
import { readFileSync, writeFileSync } from 'node:fs';

/** @type {Record<string, [string, string]>} The name of an import: its file there, and here. */
const MODULES = {
  preact: ['preact/dist/preact.mjs', 'preact.js'],
  'preact/hooks': ['preact/hooks/dist/hooks.mjs', 'hooks.js'],
  '@preact/signals': ['@preact/signals/dist/signals.module.js', 'signals.js'],
  '@preact/signals-core': ['@preact/signals-core/dist/signals-core.module.js', 'signals-core.js'],
  htm: ['htm/dist/htm.module.js', 'htm.js'],
  '@dagrejs/dagre': ['@dagrejs/dagre/dist/dagre.esm.js', 'dagre.js'],
  'js-yaml': ['js-yaml/dist/browser/js-yaml.esm.min.mjs', 'yaml.js'],
};
/** The file of dagre contains this package too. */
const CONTAINED = ['@dagrejs/graphlib'];

/** @param {string} path */
const at = (path) => new URL(`../${path}`, import.meta.url);
/** @param {string} path */
const read = (path) => readFileSync(at(path), 'utf8');

const files = Object.values(MODULES).map(([source, name]) => [
  name,
  read(`node_modules/${source}`)
    .replace(/from"([^"]+)"/g, (_, from) => `from"./${MODULES[from][1]}"`)
    .replace(/dagre\.esm\.js\.LEGAL\.txt/, 'LICENSES.txt')
    .replace(/\/\/# sourceMappingURL.*\n?/, ''),
]);
const licences = [...Object.keys(JSON.parse(read('package.json')).dependencies), ...CONTAINED].map(
  (name) => {
    const { version } = JSON.parse(read(`node_modules/${name}/package.json`));
    return `===== ${name} ${version}\n\n${read(`node_modules/${name}/LICENSE`)}`;
  },
);
files.push(['LICENSES.txt', licences.join('\n')]);

for (const [name, text] of files) {
  if (!process.argv.includes('--check')) writeFileSync(at(`vendor/${name}`), text);
  if (read(`vendor/${name}`) !== text)
    throw new Error(`vendor/${name} differs: run "npm run vendor"`);
}
