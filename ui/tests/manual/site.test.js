// The site of the manual, as `docs/site/build.py` has built it.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';

import { launch } from '../browser.js';

const SITE = new URL('../../../target/site/', import.meta.url);

let browser;
before(async () => (browser = await launch()));
after(() => browser.close());

/** Opens a page of the site, and fails the test if one of its scripts or files fails. */
async function open(context, path, viewport = { width: 1400, height: 900 }) {
  const page = await browser.newPage({ viewport });
  const faults = [];
  page.on('pageerror', (error) => faults.push(error.message));
  page.on('requestfailed', (request) => faults.push(request.url()));
  context.after(async () => {
    await page.close();
    assert.deepEqual(faults, []);
  });
  await page.goto(new URL(path, SITE).href);
  return page;
}

test('the navigation leads from the first page to production', async (context) => {
  const page = await open(context, 'index.html');
  await page.locator('#mdbook-sidebar a[href="user/production.html"]').click();
  await page.waitForURL('**/user/production.html');
  assert.equal(await page.locator('main h1').innerText(), 'Go to production');
});

test('the search finds keys, commands, tasks and errors', async (context) => {
  const page = await open(context, 'index.html');
  await page.locator('#mdbook-search-toggle').click();
  for (const [words, expected] of [
    ['retry_join', 'reference/configuration.html#retry_join'],
    ['acl.tokens.default', 'reference/configuration.html#acltokensdefault'],
    ['force-leave', 'reference/commands.html#tribune-force-leave'],
    ['forward DNS', 'user/production.html#7-forward-dns-to-the-agent'],
    ['ACL not found', 'user/access/index.html#if-a-request-fails-with-acl-not-found'],
    [
      'connection refused',
      'user/platforms/command-line.html#if-a-command-fails-with-connection-refused',
    ],
    ['connection refused', 'user/checks.html#if-a-check-fails-with-connection-refused'],
  ]) {
    await page.locator('#mdbook-searchbar').clear();
    await page.locator('#mdbook-searchbar').pressSequentially(words);
    await page.getByText(`for '${words}'`).waitFor();
    const results = await page
      .locator('#mdbook-searchresults a')
      .evaluateAll((links) => links.map((link) => link.href.replace(/\?[^#]*/, '')));
    const firstFive = results.slice(0, 5);
    assert(firstFive.includes(new URL(expected, SITE).href), `${words}: ${firstFive.join(' ')}`);
  }
});

test('a page with a diagram fits on a phone', async (context) => {
  const page = await open(context, 'user/concepts/index.html', { width: 390, height: 800 });
  const diagram = page.locator('main img').first();
  assert(await diagram.evaluate((image) => image.naturalWidth > 0));
  const { x, width } = await diagram.boundingBox();
  assert(x >= 0 && x + width <= 390);
});
