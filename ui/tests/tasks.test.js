// What people do: with the keyboard alone, with few clicks, and two at a time.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';

import { Agent, range, until } from './agents.js';
import { assertSound, launch, open, tabTo } from './browser.js';

const browser = await launch();
const agent = await (await Agent.start('dev')).ready();
after(() => browser.close());

async function tab(t, path) {
  const page = await open(browser, agent, path);
  t.after(() => page.release());
  await page.sees('Updated');
  return page;
}

const value = (key) => agent.get(`kv/${key}?raw`);

test('the three main tasks need at most five clicks each', async (t) => {
  await agent.register('web', { status: 'critical', output: 'connection refused' });
  await agent.put('kv/app/web/timeouts', 'connect = 1\n');
  const page = await tab(t, '');
  await page.follow('Show why');
  await page.sees('not in DNS');
  await page.sees('connection refused');

  await page.follow('Keys');
  await page.follow('app/web/timeouts');
  await page.press('Edit');
  await page.getByLabel('Value').waitFor();
  await page.keyboard.type('# slow\n');
  await page.press('Review');
  await assertSound(page);
  await page.press('Save');
  await page.sees('Saved.');
  assert.equal(await value('app/web/timeouts'), '# slow\nconnect = 1\n');

  await page.follow('Nodes');
  await page.follow('dev');
  await page.press('Maintenance');
  await page.sees('These services will have no passing instance: consul');
  await assertSound(page);
  await page.press('Start maintenance', 'dialog');
  await page.sees('End maintenance');
  assert((await agent.get('agent/checks'))._node_maintenance);
  await agent.put('agent/maintenance?enable=false');
});

test('the main tasks work by keyboard, and the search takes what people paste', async (t) => {
  await agent.register('api', {
    node: 'n2',
    address: '10.9.8.7',
    id: 'api-7f3',
    status: 'critical',
  });
  await agent.put('kv/app/api/limit', 'burst: 7\r\nrate: 2\r\n');
  const page = await tab(t, '');
  const find = async (text, heading) => {
    await page.keyboard.press('/');
    await page.keyboard.insertText(text);
    await page.keyboard.press('Enter');
    await page.getByRole('heading', { name: heading, exact: true }).waitFor();
  };
  for (const pasted of [
    ' api.service.consul. ',
    'http://10.9.8.7:8080/health',
    '"service:api-7f3"',
  ]) {
    await find(pasted, 'api');
    await page.sees('not in DNS');
    await find('10.9.8.7', 'n2');
  }
  await page.sees('Sessions');
  await tabTo(page, 'Maintenance');
  await page.getByLabel('Reason').waitFor();
  await page.keyboard.type('new kernel\n');
  await page.sees('in maintenance: new kernel');
  await page.locator('dialog').waitFor({ state: 'detached' });

  await find('BURST', 'app/api/limit');
  await page.sees('burst');
  await tabTo(page, 'Edit');
  await page.getByLabel('Value').waitFor();
  await page.keyboard.type('on: true\n');
  await page.keyboard.press('Control+Enter');
  await page.sees('Your change');
  await tabTo(page, 'Save');
  await page.sees('Saved.');
  assert.equal(await value('app/api/limit'), 'on: true\r\nburst: 7\r\nrate: 2\r\n');
  await page.keyboard.press('/');
  await page.keyboard.type('api');
  await page.getByRole('option').first().waitFor();
  await assertSound(page);
});

test('of two who edit a key, the second sees the difference, and nothing is lost', async (t) => {
  await agent.put('kv/shared?flags=3304740253564472344', 'a = 1\nb = 1\nc = 1');
  const pages = [
    await tab(t, 'dc1/kv/shared/edit?mode=edit'),
    await tab(t, 'dc1/kv/shared/edit?mode=edit'),
  ];
  // The second page learns of the other change only from the refusal of its write.
  await pages[1].press('Pause');
  await pages[1].settle();
  await pages[0].getByLabel('Value').fill('a = 2\nb = 1\nc = 1');
  await pages[1].getByLabel('Value').fill('a = 1\nb = 1\nc = 3');
  for (const [page, result] of [
    [pages[0], 'Saved.'],
    [pages[1], 'Somebody else saved'],
  ]) {
    await page.press('Review');
    await page.press('Save');
    await page.sees(result);
  }
  assert.equal(await value('shared'), 'a = 2\nb = 1\nc = 1');
  await pages[1].reload();
  assert.deepEqual(await pages[1].locator('.notice ins').textContent(), 'a = 2');
  await assertSound(pages[1]);
  await pages[1].press('Combine both changes');
  await pages[1].press('Save');
  await pages[1].sees('flags 3304740253564472344');
  assert.equal(await value('shared'), 'a = 2\nb = 1\nc = 3');
});

test('a folder is copied, renamed, exported, deleted and imported', async (t) => {
  const large = new Uint8Array(500_000).map((_, n) => n);
  await agent.transact(
    range(150).map((n) => ({ KV: { Verb: 'set', Key: `old/${n}`, Value: btoa(n) } })),
  );
  await agent.put('kv/old/large?flags=18446744073709551615', large);
  const content = async (prefix) =>
    (await (await agent.send('GET', `kv/${prefix}?recurse`)).text())
      .replaceAll(`"${prefix}`, '"')
      .replace(/Index": ?\d+/g, '');
  const before = await content('old/');
  const page = await tab(t, 'dc1/kv/old/');
  for (const [action, name] of [
    ['Copy', 'copy'],
    ['Rename', 'new/'],
  ]) {
    await page.press(action);
    await page.getByLabel('New name').fill(name);
    await page.press(action, 'dialog');
    await page.getByRole('heading', { level: 1, name }).waitFor();
  }
  assert.deepEqual([await content('copy/'), (await content('new/')) === before], ['', true]);
  const moved = await agent.get('kv/new/?recurse');
  assert.equal(new Set(moved.map((row) => row.ModifyIndex)).size, 1, 'a rename is one write');
  const [file] = await Promise.all([page.waitForEvent('download'), page.press('Export')]);
  const text = readFileSync(await file.path(), 'utf8');
  await page.press('Delete');
  await page.sees('151 keys will be deleted');
  await agent.put('kv/new/0', 'changed meanwhile');
  await page.press('Delete', 'dialog');
  await page.sees('new/0 has changed meanwhile');
  await page.press('Cancel', 'dialog');
  await page.press('Delete');
  await page.press('Delete', 'dialog');
  await until('deleted', async () => (await content('new/')) === '');
  await page.getByRole('heading', { level: 1, name: 'Keys' }).waitFor();
  const choose = (buffer) =>
    page
      .locator('[type=file]')
      .setInputFiles({ name: 'keys.json', mimeType: 'application/json', buffer });
  await choose(Buffer.from('[{"key": "a", "value": "hello world"}]'));
  await page.sees('entry 1 needs');
  await choose(Buffer.from('[{"key": "a", "namespace": "team"}]'));
  await page.sees('Entry 1 is in another namespace');
  await choose(Buffer.from(`\uFEFF${text.replaceAll('\n', '\r\n')}`, 'utf16le'));
  await page.sees('New: 151');
  await page.press('Import', 'dialog');
  await until('imported', async () => (await content('new/')) === before);
});

test('an import skips held locks, and a rename refuses them, at any size', async (t) => {
  const { ID } = await agent.put('session/create');
  for (const count of [1, 150]) {
    const folder = `held-${count}/`;
    await agent.put(`kv/${folder}.lock`, 'mine');
    await agent.put(`kv/${folder}leader?acquire=${ID}`, 'mine');
    const page = await tab(t, `dc1/kv/${folder}`);
    const entries = ['.lock', 'leader', ...range(count)].map((name) => ({
      key: folder + name,
      value: btoa('new'),
    }));
    const buffer = Buffer.from(JSON.stringify(entries));
    await page
      .locator('[type=file]')
      .setInputFiles({ name: 'keys.json', mimeType: 'application/json', buffer });
    await page.sees(`Locks stay as they are: ${folder}.lock, ${folder}leader`);
    await page.press('Import', 'dialog');
    await until('imported', async () => (await value(`${folder}0`)) === 'new');
    await page.reload();
    await page.press('Rename');
    await page.sees(`Locks stay as they are: ${folder}.lock, ${folder}leader`);
    assert.equal(await page.getByLabel('New name').count(), 0);
    for (const name of ['.lock', 'leader']) assert.equal(await value(folder + name), 'mine');
  }
});

test('a list follows changes, and keeps the focus, the text and the address', async (t) => {
  await Promise.all(['live-a', 'live-b', 'live-c'].map((name) => agent.register(name)));
  const page = await tab(t, 'dc1/services');
  await page.getByRole('searchbox', { name: 'Search' }).fill('live-');
  await until('three rows', async () => (await page.locator('tbody tr').count()) === 3);
  await page.getByRole('link', { name: 'live-c' }).focus();
  for (const status of ['critical', 'passing', 'critical', 'passing']) {
    await agent.register('live-c', { status });
    await page
      .locator('tbody tr')
      .nth(status === 'critical' ? 0 : 2)
      .getByText('live-c')
      .waitFor();
    assert.equal(await page.evaluate(() => document.activeElement.textContent), 'live-c');
  }
  assert.match(page.url(), /services\?search=live-$/);
  await page.getByRole('searchbox', { name: 'Filter' }).fill('Nope == 1');
  await page.keyboard.press('Enter');
  await page.sees(/GET \/v1\/list\/services.*Nope.* → \d+/);
  await page.follow('Now');
  await page.sees('The check answers of live-c on n1 is flapping.');
});

test('the page of a service follows the feed on one connection', async (t) => {
  await agent.register('followed');
  const page = await tab(t, 'dc1/services');
  const feeds = [];
  page.on('request', (request) => request.url().includes('/v1/feed') && feeds.push(request.url()));
  await page.evaluate(() => history.pushState(null, '', 'services/followed'));
  await page.reload();
  await until('the feed is open', () => feeds.length === 1);
  for (const output of ['first change', 'second change']) {
    await agent.register('followed', { status: 'critical', output });
    await page.sees(output);
  }
  assert.deepEqual(
    feeds.map((url) => new URL(url).searchParams.get('topic')),
    ['service:followed'],
  );
});

test('a visible tab has one waiting request, a hidden one none, and eight tabs work', async (t) => {
  const page = await tab(t, 'dc1/services');
  const waiting = new Set();
  page.on('request', (request) => request.url().includes('&wait=') && waiting.add(request));
  page.on('requestfinished', (request) => waiting.delete(request));
  page.on('requestfailed', (request) => waiting.delete(request));
  const setHidden = (isHidden) =>
    page.evaluate((hidden) => {
      Object.defineProperty(document, 'hidden', { value: hidden, configurable: true });
      document.dispatchEvent(new Event('visibilitychange'));
    }, isHidden);
  await until('one waits', () => waiting.size === 1);
  await setHidden(true);
  await until('none waits', () => waiting.size === 0);
  await page.settle();
  await assert.rejects(page.waitForRequest(/v1/, { timeout: 4500 }));
  await setHidden(false);
  // Without a window, all of these are visible.
  const tabs = [page];
  while (tabs.length < 8)
    tabs.push(await open(browser, agent, 'dc1/services', { context: page.context() }));
  await agent.register('for-all-tabs');
  await Promise.all(tabs.map((it) => it.sees('for-all-tabs')));
  await until('none waits', () => waiting.size === 0);
});
