// The pointers to the manual: that their pages exist, and how they look with and without a site.
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { after, test } from 'node:test';

import { MANUAL, locationOf } from '../src/manual.js';
import { ACL, Agent, ROOT_TOKEN } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const browser = await launch();
after(() => browser.close());
const agent = await (await Agent.start('dev', { hcl: ACL })).ready();
await agent.register('web', { status: 'critical' });

const SITE = 'https://example.com/manual';

/** A page of the UI, the element in it that points to the manual, and the pointer in both forms. */
const POINTERS = [
  {
    address: 'dc1/',
    within: '.problems li:has-text("web")',
    label: 'About this problem',
    path: 'docs/reference/problems.md#service-failing',
    url: `${SITE}/reference/problems.html#service-failing`,
  },
  {
    address: 'dc1/login',
    within: 'main form',
    label: 'How to get a token',
    path: 'docs/user/access/README.md',
    url: `${SITE}/user/access/index.html`,
  },
  {
    address: 'dc1/services/web',
    within: 'footer',
    label: 'Help for this page',
    path: 'docs/user/registering-services.md',
    url: `${SITE}/user/registering-services.html`,
  },
  {
    address: 'dc1/balancers/routes',
    within: 'footer',
    label: 'Help for this page',
    path: 'docs/user/front-door/README.md',
    url: `${SITE}/user/front-door/index.html`,
  },
];

/** The site's address is fixed when the program is built, so this changes the page's settings
 * after the browser has parsed them and before the UI reads them. */
async function openWithSite(manualUrl) {
  const page = await open(browser, agent, 'dc1/missing', { token: ROOT_TOKEN });
  await page.addInitScript((site) => {
    const replace = () => {
      const meta = document.querySelector('[name=tribune-settings]');
      meta.content = JSON.stringify({ ...JSON.parse(meta.content), manualUrl: site });
    };
    document.addEventListener('readystatechange', replace, { once: true });
  }, manualUrl);
  await page.reload();
  await page.sees('No such page');
  return page;
}

test('every page that the UI names exists', () => {
  const paths = Object.values(MANUAL).map((page) => locationOf(page, null));
  const missing = paths.filter((path) => !existsSync(new URL(`../../${path}`, import.meta.url)));
  assert.deepEqual(missing, []);
});

test('the agent tells the UI whether the manual has a site', async () => {
  const page = await open(browser, agent, 'dc1/missing');
  const content = await page.locator('[name=tribune-settings]').getAttribute('content');
  assert.equal('manualUrl' in JSON.parse(content), true, content);
  await page.release();
});

test('without a site, a page of the manual is shown as its path', async () => {
  const page = await openWithSite(null);
  for (const { address, within, label, path } of POINTERS) {
    await page.navigate(address);
    const help = page.locator(`${within} .help`);
    assert.equal(await help.innerText(), `${label}: ${path}`);
    assert.equal(await help.getByRole('link').count(), 0);
    await assertSound(page);
  }
  await page.release();
});

test('with a site, a page of the manual is a link that opens in a new tab', async () => {
  const page = await openWithSite(SITE);
  for (const { address, within, label, url } of POINTERS) {
    await page.navigate(address);
    const link = page.locator(within).getByRole('link', { name: label });
    assert.equal(await link.getAttribute('href'), url);
    assert.equal(await link.getAttribute('target'), '_blank');
    await assertSound(page);
  }
  await page.release();
});
