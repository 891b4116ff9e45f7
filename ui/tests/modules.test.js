// What needs no browser: differences of texts, and the translations.
import assert from 'node:assert/strict';
import { readFileSync, readdirSync } from 'node:fs';
import { test } from 'node:test';

import { hunks, merge } from '../src/keys/diff.js';
import chinese from '../src/zh/index.js';

function sourceCode() {
  const source = new URL('../src/', import.meta.url);
  return readdirSync(source, { recursive: true })
    .filter((name) => name.endsWith('.js'))
    .map((name) => readFileSync(new URL(name, source), 'utf8'))
    .join('');
}

test('the changes of two texts make one of the other, and a merge keeps both', (t) => {
  let seed = Number(process.env.SEED ?? 1 + Math.floor(Math.random() * 1e9));
  t.diagnostic(`SEED=${seed}`);
  const below = (end) => (seed = (seed * 48271) % 2147483647) % end;
  const text = (letters) =>
    Array.from({ length: 1 + below(9) }, () => letters[below(letters.length)]);
  for (let round = 0; round < 2000; round++) {
    const [before, after, rest, changed] = ['abc', 'abc', 'xyz', 'xyz'].map(text);
    const applied = hunks(before, after).reduceRight(
      (lines, it) => lines.toSpliced(it.from, it.to - it.from, ...it.lines),
      before,
    );
    assert.deepEqual(applied, after);
    const [base, mine, theirs, both] = [
      [before, rest],
      [after, rest],
      [before, changed],
      [after, changed],
    ].map(([first, second]) => [...first, '-', ...second].join('\n'));
    assert.equal(merge(base, mine, theirs), both);
  }
  assert.equal(merge('a\nb', 'x\nb', 'y\nb'), null);
});

test('every button that writes names its permission', () => {
  const buttons = sourceCode().match(/<\${Write}\s+\S+/g);
  assert(buttons.length > 20);
  assert.deepEqual(
    buttons.filter((button) => !button.includes('permission=')),
    [],
  );
});

test('every text has a translation with the same values, and no translation is unused', () => {
  const code = sourceCode();
  const texts = new Set(
    [...code.matchAll(/\b(?:t|rich)\(\s*'([^']*)'/g)].map(([, text]) => text.split('|').at(-1)),
  );
  assert.deepEqual([...texts].sort(), Object.keys(chinese).sort());
  const values = (text) => text.match(/{\w+}/g)?.sort();
  for (const text of texts) assert.deepEqual(values(chinese[text]), values(text), text);
});

/** The codes that serde gives the variants of an enum. */
function codesOf(file, name) {
  const code = readFileSync(new URL(`../../crates/core/${file}`, import.meta.url), 'utf8');
  const [, body] = code.match(new RegExp(`^pub enum ${name} {$([^]*?)^}`, 'm'));
  const variants = [...body.matchAll(/^ {4}([A-Z]\w*)/gm)].map(([, variant]) => variant);
  return variants.map((variant) => variant.replace(/\B[A-Z]/g, '-$&').toLowerCase());
}

// The test above then ensures that each of these texts is in Chinese too.
test('the UI words every kind, reason, cause and part that the program has', () => {
  const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8');
  const kinds = read('../../crates/core/diagnosis/src/report/kind.rs').matchAll(
    /^ {4}\w+ "(.*)"$/gm,
  );
  const reasons = 'diagnosis/src/report/reason.rs';
  for (const [file, codes] of [
    ['now/kinds.js', [...kinds].map(([, kind]) => kind)],
    ['now/reasons.js', codesOf(reasons, 'Reason')],
    ['now/unchecked.js', codesOf('diagnosis/src/report/unchecked.rs', 'UncheckedReason')],
    ['service/causes.js', codesOf('mesh-model/src/traffic.rs', 'CallFailure')],
    ['outcomes/causes.js', codesOf('outcomes/src/cause.rs', 'Cause')],
    ['outcomes/causes.js', codesOf('outcomes/src/cause.rs', 'TokenUse')],
    ['outcomes/causes.js', codesOf('outcomes/src/activity.rs', 'Part')],
  ]) {
    assert(codes.length > 5, file);
    const source = read(`../src/${file}`);
    // `observed` stands for all causes, and the other two for what nobody can word.
    const worded = codes.filter((code) => !['observed', 'unknown', 'other'].includes(code));
    assert.deepEqual(
      worded.filter((code) => !source.includes(`case '${code}':`)),
      [],
      file,
    );
  }
});

function programCode() {
  const crates = new URL('../../crates/', import.meta.url);
  return readdirSync(crates, { recursive: true })
    .filter((name) => name.endsWith('.rs') && !name.includes('tests'))
    .map((name) => readFileSync(new URL(name, crates), 'utf8'))
    .join('')
    .replace(/\\\n\s*/g, '');
}

test('the program still has each fixed text that the UI recognises', () => {
  const source = readFileSync(new URL('../src/now/fixed-texts.js', import.meta.url), 'utf8');
  const texts = [...source.matchAll(/case '(.*)':/g)].map(([, text]) => text);
  assert(texts.length > 0);
  const code = programCode();
  assert.deepEqual(
    texts.filter((text) => !code.includes(`"${text}"`)),
    [],
  );
});
