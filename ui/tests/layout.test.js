// The check that all pages must pass finds each kind of fault, and accepts what is done on purpose.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { assertSound, launch } from './browser.js';

const browser = await launch();
after(() => browser.close());
const page = await (await browser.newContext({ viewport: { width: 400, height: 400 } })).newPage();
page.faults = [];

async function check(content) {
  await page.setContent(`<html lang="en"><title>A page</title><main>${content}</main></html>`);
  await assertSound(page);
}

const NARROW = 'width: 40px; white-space: nowrap; overflow: hidden';
const BREAKS = 'width: 26px; padding: 4px; overflow-wrap: anywhere';
const drawing = (content) => `<svg width="200" height="60">${content}</svg>`;

const PLANTED = [
  ['clipped text', `<p style="${NARROW}">Load balancers</p>`],
  ['clipped text', `<p style="${NARROW}; text-overflow: ellipsis">Load balancers</p>`],
  ['clipped text', `<p style="${NARROW}"><bdi>a name without dots</bdi></p>`],
  ['clipped text', '<p style="height: 24px; overflow: clip">one<br>two</p>'],
  ['clipped text', '<p style="margin-left: -30px">Load balancers</p>'],
  ['clipped text', drawing('<text x="170" y="20">payments</text>')],
  ['text outside its box', '<button style="width: 30px; height: 30px">Deregister</button>'],
  [
    'text outside its box',
    drawing('<rect width="50" height="30" fill="none"/><text x="2" y="20">payments</text>'),
  ],
  ['broken word', `<button style="${BREAKS}">Allow</button>`],
  ['broken word', `<label style="display: block; ${BREAKS}">Destination</label>`],
  ['broken word', `<button style="${BREAKS}">删除令牌</button>`],
  ['cut placeholder', '<input aria-label="Search" placeholder="Search everything" size="5">'],
  ['overlapping text', '<p>first</p><p style="margin-top: -28px">second</p>'],
  ['overlapping text', drawing('<text y="20">3 per s</text><text x="20" y="24">9 per s</text>')],
  ['sideways scrolling', '<p style="width: 500px">wide</p>'],
  ['color-contrast', '<p style="color: #bbb">pale</p>'],
  ['label', '<input>'],
];

for (const [kind, content] of PLANTED) {
  test(`it finds ${kind} in ${content}`, () =>
    assert.rejects(check(content), ({ actual }) => {
      assert.deepEqual(
        actual.map((fault) => fault.split(':')[0]),
        [kind],
      );
      return true;
    }));
}

test('it accepts long names, scrolling, menus, hidden text and wrapped sentences', () =>
  check(`
    <p style="${NARROW}; text-overflow: ellipsis"><bdi>a name that ends in dots</bdi></p>
    <p style="${BREAKS}"><bdi>payments</bdi></p>
    <p style="width: 40px; overflow: auto; white-space: nowrap" tabindex="0">Load balancers</p>
    <p style="position: absolute; top: 0; background: white">a menu above the first line</p>
    <p style="width: 1px; height: 1px; overflow: hidden">for screen readers</p>
    <details><summary>More</summary><p style="${NARROW}">Load balancers</p></details>
    <button style="width: 90px">Undo the last change</button>
    ${drawing('<rect width="120" height="30" fill="none"/><text x="9" y="20">payments</text>')}`));
