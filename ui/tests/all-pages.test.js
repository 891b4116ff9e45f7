// Every page and tab with long names and hostile texts: in three widths, both themes and both
// languages.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';

import { accessibilityFaults, launch, open } from './browser.js';
import { layoutFaults } from './layout.js';
import { EMPTY_VISITS, HOSTILE_NAMES, show, startSite, visitsOf } from './site/visits.js';

const WIDTHS = [390, 900, 1400];
/** A theme changes only colours, and axe is slow. So it runs for a narrow and a wide window in each
 * language, which makes every pair of language, theme and width. */
const THEMES = {
  'en-US': { 390: 'dark', 1400: 'light' },
  'zh-CN': { 390: 'light', 1400: 'dark' },
};

const [browser, { agent, empty }] = await Promise.all([launch(), startSite(HOSTILE_NAMES)]);
after(() => browser.close());
const visits = visitsOf(HOSTILE_NAMES);

/** What is wrong with the shown page in any width. */
async function faultsOf(page, themes, menu) {
  const faults = [];
  for (const width of WIDTHS) {
    await page.resize(width);
    const found = await page.evaluate(layoutFaults);
    if (themes[width]) {
      await page.emulateMedia({ colorScheme: themes[width] });
      found.push(...(await accessibilityFaults(page, menu)));
    }
    faults.push(...found.map((fault) => `${width} px: ${fault}`));
  }
  const { hasMarkup, text } = await page.evaluate(() => ({
    hasMarkup: !!document.querySelector('#app :is(img, script)'),
    text: document.querySelector('#app').innerText,
  }));
  if (hasMarkup) faults.push('a text has become markup');
  // An editor has to show the text as it is.
  if (text.includes('\u202E') && !(await page.locator('textarea').count()))
    faults.push('a hidden character can reverse the text');
  return [...faults, ...page.faults.splice(0)];
}

/** The tabs of the shown page, without those that have a count and only select rows. */
const tabsOf = (page) =>
  page.$$eval('.tabs a', (tabs) =>
    tabs
      .filter((tab) => !/\d/.test(tab.innerText))
      .map((tab) => ({
        name: `${tab.parentElement.ariaLabel}: ${tab.innerText.trim()}`,
        isCurrent: ![null, 'false'].includes(tab.ariaCurrent),
      })),
  );

for (const [locale, themes] of Object.entries(THEMES)) {
  test(`every page and tab is readable and accessible in ${locale}`, async () => {
    const [faults, tabs] = [[], []];
    for (const [server, datacenter, all] of [
      [agent, HOSTILE_NAMES.datacenters[0], visits],
      [empty, HOSTILE_NAMES.datacenters[1], EMPTY_VISITS],
    ]) {
      const page = await open(browser, server, '', { token: server.token, locale });
      for (const [name, visit] of Object.entries(all)) {
        await show(page, datacenter, visit);
        tabs.push(...(await tabsOf(page)));
        const found = await faultsOf(page, themes, visit.menu);
        faults.push(...found.map((fault) => `${name}, ${fault}`));
      }
      await page.release();
    }
    assert.deepEqual(faults, []);
    const visited = new Set(tabs.filter((tab) => tab.isCurrent).map((tab) => tab.name));
    assert.deepEqual(
      visited,
      new Set(tabs.map((tab) => tab.name)),
      'add a visit to site/visits.js',
    );
  });
}

test('each section of the UI has a visit', () => {
  const app = readFileSync(new URL('../src/app.js', import.meta.url), 'utf8');
  const [table] = app.match(/^const PAGES = [^]*?^\);/m);
  assert.deepEqual(
    new Set(Object.values(visits).map(({ path }) => path.split(/[/?]/)[0])),
    new Set([...table.matchAll(/\[\s*'([^']*)',/g)].map(([, section]) => section)),
  );
});
