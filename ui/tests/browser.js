// Chromium, and what every page must satisfy.
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { delimiter, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';

import { until } from './agents.js';
import { layoutFaults } from './layout.js';

const require = createRequire(import.meta.url);
// With `import`, Node would first scan megabytes of Playwright for the names of its exports.
const { chromium } = require('playwright-core');

/** Each page load evaluates axe again, so the smaller file saves time. */
const AXE_SOURCE = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');

/** Flags that save processor time, and change neither the layout nor what scripts do. */
const TEST_FLAGS = [
  // A tab closes before V8's slowest compiler has paid for itself. The larger young generation has
  // room for the short-lived objects of axe.
  '--js-flags=--max-opt=2 --no-flush-bytecode --min-semi-space-size=16',
  // All tabs of a context share one renderer, which keeps its fonts and compiled scripts.
  '--renderer-process-limit=1',
  '--disable-site-isolation-trials',
  // No test reads pixels. Without memory for tiles, Chromium does not rasterise them.
  '--force-gpu-mem-available-mb=0',
];

/** With `isLikeUsers`, pages run and are drawn as in a user's browser. Benchmarks and screenshots
 * need that. */
export function launch({ isLikeUsers = false } = {}) {
  const places = process.env.PATH.split(delimiter).map((folder) => join(folder, 'chromium'));
  const executablePath = process.env.CHROMIUM ?? places.find(existsSync);
  assert(executablePath, 'install chromium, or set CHROMIUM to its path');
  const args = ['--disable-gpu', '--disable-quic', '--no-proxy-server'];
  if (!isLikeUsers) args.push(...TEST_FLAGS);
  return chromium.launch({ executablePath, args });
}

/** Blank tabs, each alone in a context that an earlier test has released. */
const spareTabs = [];

/** A blank tab, alone in a context with these options. A new context needs a new renderer, which is
 * slow at first, so this prefers a spare tab. */
async function blankTab(browser, options) {
  const at = spareTabs.findIndex((spare) => isDeepStrictEqual(spare.options, options));
  if (at >= 0) return spareTabs.splice(at, 1)[0].page;
  return (await browser.newContext(options)).newPage();
}

/** Closes the tabs of a context, deletes what they have stored, and leaves a spare tab in it. */
async function release(context, options, origin) {
  const usedTabs = context.pages();
  // The renderer would exit with its last tab, so the spare one opens first.
  const page = await context.newPage();
  await Promise.all(usedTabs.map((tab) => tab.close()));
  const session = await context.newCDPSession(page);
  await session.send('Storage.clearDataForOrigin', { origin, storageTypes: 'local_storage' });
  await Promise.all([session.detach(), context.clearCookies()]);
  spareTabs.push({ options, page });
}

/** A tab at a path below /ui/. `page.faults` has its errors, and its requests to other hosts. End
 * with `page.release()`, so that a later test can use its context. */
export async function open(browser, agent, path = '', settings = {}) {
  const { token, context, viewport, colorScheme, ...more } = settings;
  const options = { viewport: { width: 1400, height: 900 }, locale: 'en-US', ...more };
  const page = await (context?.newPage() ?? blankTab(browser, options));
  // These two are set for each tab, so that tests with other values can share a context.
  if (viewport) await page.setViewportSize(viewport);
  if (colorScheme) await page.emulateMedia({ colorScheme });
  page.release = () => release(page.context(), options, new URL(agent.url).origin);
  page.setDefaultTimeout(Number(process.env.DEADLINE_MS ?? 45_000));
  page.faults = [];
  page.on('pageerror', (error) => page.faults.push(error.stack));
  page.on('dialog', (dialog) => {
    if (dialog.type() !== 'beforeunload') page.faults.push(`a script ran: ${dialog.message()}`);
    dialog.accept();
  });
  page.on(
    'console',
    (line) => line.type() === 'error' && page.faults.push(`${line.text()} ${line.location().url}`),
  );
  page.on('request', (request) => {
    const url = request.url();
    if (!url.replace('blob:', '').startsWith(`${agent.url}/`))
      page.faults.push(`a request to ${url}`);
    if (token && url.includes(token)) page.faults.push(`the token is in ${url}`);
  });
  if (token) await page.addInitScript((secret) => sessionStorage.setItem('token', secret), token);
  page.visit = (next) => page.goto(`${agent.url}/ui/${next}`);
  // As a link does, without loading the scripts again. The missing page removes the last one.
  page.navigate = async (next) => {
    for (const path of ['dc1/missing', next])
      await page.evaluate((address) => {
        history.pushState(null, '', address);
        dispatchEvent(new PopStateEvent('popstate'));
        return new Promise(requestAnimationFrame);
      }, `/ui/${path}`);
  };
  page.settle = watchRequests(page);
  page.resize = async (width) => {
    await page.setViewportSize({ width, height: page.viewportSize().height });
    await nextFrames(page);
  };
  page.sees = (text) =>
    page
      .locator('main, dialog, .message')
      .getByText(text)
      .filter({ visible: true })
      .first()
      .waitFor();
  page.press = (name, within = 'main') =>
    page.locator(within).getByRole('button', { name, exact: true }).click();
  page.follow = (name) => page.getByRole('link', { name, exact: true }).first().click();
  await page.visit(path);
  return page;
}

/** Effects run in a timer after a frame, and what they change is shown in the next one. */
const nextFrames = (page) =>
  page.evaluate(async () => {
    await new Promise(requestAnimationFrame);
    await new Promise((done) => setTimeout(done));
    await new Promise(requestAnimationFrame);
  });

/** Returns a function that waits until the page has shown the responses to its requests, apart from
 * those that wait for a change. */
function watchRequests(page) {
  const pending = new Set();
  page.on('request', (request) => /[?&]wait=|\/feed\?/.test(request.url()) || pending.add(request));
  page.on('requestfinished', (request) => pending.delete(request));
  page.on('requestfailed', (request) => pending.delete(request));
  return () =>
    until('the page has all its data', async () => {
      const wasIdle = !pending.size;
      await nextFrames(page);
      return wasIdle && !pending.size;
    });
}

/** Where the page breaks the rules of WCAG 2.2 AA, as far as axe can tell. */
export async function accessibilityFaults(page, within = 'html') {
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(AXE_SOURCE);
  return page.evaluate(async (selector) => {
    const { violations } = await window.axe.run(selector, {
      runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'],
      resultTypes: ['violations'],
      preload: false,
    });
    return violations.map(
      ({ id, nodes: [first] }) => `${id}: ${first.html.slice(0, 200)} ${first.failureSummary}`,
    );
  }, within);
}

/** Fails if the page has had an error, has text that cannot be read, or is not accessible. */
export async function assertSound(page) {
  const found = [...(await page.evaluate(layoutFaults)), ...(await accessibilityFaults(page))];
  assert.deepEqual([...page.faults, ...found], [], page.url().slice(0, 200));
}

/** Presses Tab until the focus is on something with this text, then Enter. */
export async function tabTo(page, text) {
  for (let presses = 0; presses < 60; presses++) {
    if ((await page.evaluate(() => document.activeElement.textContent.trim())) === text)
      return page.keyboard.press('Enter');
    await page.keyboard.press('Tab');
  }
  assert.fail(`the keyboard does not reach "${text}"`);
}
