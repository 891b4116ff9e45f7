// Pages agree with each other, call only what is checked passing, and delete only what they showed.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';

import { Agent, range, startDatacenters, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const [browser, [east, west]] = await Promise.all([launch(), startDatacenters(['east', 'west'])]);
after(() => browser.close());

async function tab(t, path) {
  const page = await open(browser, east, path, { token: east.token });
  t.after(() => page.release());
  page.row = (name) => page.getByRole('row').filter({ has: page.getByText(name, { exact: true }) });
  page.confirm = async (name) => {
    await page.press(name, 'dialog');
    await page.getByRole('dialog').waitFor({ state: 'hidden' });
  };
  page.pause = () => page.press('Pause').then(page.settle);
  return page;
}

test('in the first minute, the mesh and the service show the same rate', async (t) => {
  await east.register('shop');
  await east.put('connect/intentions/exact?source=web&destination=shop', { Action: 'allow' });
  await east.reportCalls('shop', ['web'], { requests: 617 });
  const page = await tab(t, 'east/missing');
  // Only the length of the time is fixed. Whether the response has one is up to the agent.
  await page.route('**/v1/connect/traffic*', async (route) => {
    const json = await (await route.fetch()).json();
    await route.fulfill({ json: { ...json, Since: json.Now && json.Now - 30 } });
  });
  await page.navigate('east/services/shop');
  await page.locator('#callers').getByText('1,234/min').waitFor();
  await page.navigate('east/mesh?focus=shop');
  assert.equal(await page.locator('.graph .label').innerText(), '1,234/min');
  assert.equal(await page.locator('td[data-title="per minute"]').innerText(), '1,234');
  await page.unrouteAll({ behavior: 'ignoreErrors' });
});

const BARE = 'bare "\\ 节点';
const addUnchecked = (Service) =>
  east.put('catalog/register', { Node: BARE, Address: '10.0.0.9', Service: { Service } });

/** Waits for the word of a state, and checks its colour. */
async function assertState(within, word) {
  const found = within.locator('.state', { hasText: word });
  await found.waitFor();
  const colour = word === 'passing' ? 'passing' : 'neutral';
  assert.equal(await found.getAttribute('class'), `state ${colour}`);
}

test('lists and the search call only what has a check passing', async (t) => {
  await Promise.all(['plain', 'mixed'].map(addUnchecked));
  await Promise.all(['mixed', 'probed'].map((name) => east.register(name)));
  const page = await tab(t, 'east/nodes');
  await assertState(page.row('east-1'), 'passing');
  await assertState(page.row(BARE), 'not checked');
  // The checks of its services say nothing about a node.
  await assertState(page.row('n1'), 'not checked');
  await assertState(page.locator('.tabs'), 'not failing');
  await assertSound(page);

  await page.follow(BARE);
  await page.sees('no check of the node itself');
  await assertState(page.row('plain'), 'not checked');

  await page.navigate('east/services');
  await assertState(page.row('probed'), 'passing');
  await assertState(page.row('plain'), 'not checked');
  await assertState(page.row('mixed'), 'not failing');
  await page.row('mixed').getByText('2 of 2').waitFor();
  await page.row('plain').getByText('1 of 1').waitFor();
  assert.equal(await page.row('plain').locator('.passing').count(), 0);
  await assertSound(page);
  await page.navigate(`east/services?filter=${encodeURIComponent('Node.Node == n1')}`);
  await assertState(page.row('mixed'), 'passing');

  await east.register('tagged', { tags: ['say "a\\"'] });
  await page.follow('say "a\\"');
  await page.row('probed').waitFor({ state: 'detached' });
  await assertState(page.row('tagged'), 'passing');

  await page.getByRole('combobox').fill('plain');
  for (const kind of [/^service/, /^instance/])
    await assertState(page.getByRole('option').filter({ hasText: kind }), 'not checked');
  await page.getByRole('combobox').fill('bare');
  await assertState(page.getByRole('option').filter({ hasText: /^node/ }), 'not checked');
});

test('the check of its node does not make an instance passing', async (t) => {
  await east.put('agent/service/register', { Name: 'idle' });
  await until('the catalog has it', async () => (await east.get('health/service/idle')).length);
  await east.call('POST', 'query', { Name: 'idlers', Service: { Service: 'idle' } });
  const page = await tab(t, 'east/nodes/east-1');
  await assertState(page.row('idle'), 'not checked');
  await assertState(page.row('consul'), 'passing');
  await page.navigate('east/services');
  await assertState(page.row('idle'), 'not checked');
  await page.navigate('east/queries');
  await page.row('idlers').getByText('1 not checked').waitFor();
  await page.navigate('east/services/idle');
  await assertState(page.locator('.instance'), 'not checked');
  await page.sees('It has no check of its own');
  await page.sees('1 of 1 instances pass');
});

test('a check that has not run yet has not failed, unlike one that is silently critical', async (t) => {
  await east.put('agent/service/register', { Name: 'fresh', Check: { TTL: '1h' } });
  await east.register('silent', { status: 'critical' });
  await until('the catalog has it', async () => (await east.get('health/checks/fresh')).length);
  const page = await tab(t, 'east/services');
  await assertState(page.row('fresh'), 'not run yet');
  assert.equal(await page.row('fresh').locator('.critical').count(), 0);
  await page.row('silent').locator('.state.critical').waitFor();
  await page.navigate('east/nodes/east-1');
  for (const row of [0, 1]) await assertState(page.row('fresh').nth(row), 'not run yet');
  await page.navigate('east/services/fresh');
  await assertState(page.locator('.instance'), 'not run yet');
  await page.sees('has not run yet.');
  assert.equal(await page.locator('main .critical').count(), 0);
  await assertSound(page);

  await east.put('agent/check/pass/service:fresh');
  await assertState(page.locator('.instance'), 'passing');
  await east.put('agent/check/fail/service:fresh');
  await page.locator('.instance > .state.critical').waitFor();
  await page.settle();
  assert.equal(await page.getByText('not run yet').count(), 0);
});

test('checks that have not run yet are not failures in the search, the lists or the tiles', async (t) => {
  const at = await Agent.start('deploying');
  t.after(() => at.kill());
  await at.ready();
  const Check = { TTL: '1h', Notes: 'The application reports every minute.' };
  for (const ID of ['new-1', 'new-2'])
    await at.put('agent/service/register', { Name: 'deployed', ID, Check });
  await until('the catalog has both', async () => (await at.get('health/checks/deployed'))[1]);
  const page = await open(browser, at, 'dc1/services');
  t.after(() => page.release());
  const row = page.getByRole('row').filter({ hasText: 'deployed' });
  await assertState(row, 'not run yet');
  assert.equal(await row.locator('.critical').count(), 0);

  await page.navigate('dc1');
  const tile = page.locator('.tiles li', { hasText: 'Services' });
  await tile.getByText('0 with failing checks').waitFor();
  const search = page.getByRole('combobox', { name: 'Search services' });
  const found = page.locator('#found');
  // The first finds the service and its instances, and the second an instance and its check.
  for (const [text, last] of [
    ['deployed', 'new-2'],
    ['new-1', 'service:new-1'],
  ]) {
    await search.fill(text);
    await found.getByText(last, { exact: true }).waitFor();
    const states = await found.locator('.state').allInnerTexts();
    assert.deepEqual([...new Set(states.map((state) => state.trim()))], ['not run yet'], text);
  }

  await at.put('agent/check/fail/service:new-2?note=broken');
  await tile.getByText('1 with failing checks').waitFor();
  await search.fill('new-2');
  await found.locator('.state.critical').first().waitFor();
});

/** An agent with more than a page of instances whose checks have not run yet. */
async function startDeployment(t, serviceOf) {
  const agent = await (await Agent.start('deploying')).ready();
  t.after(() => agent.kill());
  for (const n of range(60)) {
    const instance = { Name: serviceOf(n), ID: `new-${n}`, Check: { TTL: '1h' } };
    await agent.put('agent/service/register', instance);
  }
  const isRegistered = async () => (await agent.get('health/state/critical')).length === 60;
  await until('the catalog has all checks', isRegistered);
  return agent;
}

test('the tabs of a list neither count nor show as critical what has not run yet', async (t) => {
  const agent = await startDeployment(t, (n) => `new-${n}`);
  // The API lists these after the pending services, and they fill more than a page too.
  for (const n of range(52)) await agent.register(`old-${n}`, { status: 'critical' });
  const page = await open(browser, agent, 'dc1/services');
  t.after(() => page.release());
  const names = () => page.locator('td[data-title=name]').allInnerTexts();
  const seesTabs = (...expected) =>
    until(`the tabs are ${expected}`, async () => {
      const tabs = await page.locator('.tabs a').allInnerTexts();
      const shown = tabs.map((text) => text.replace(/\s+/g, ' ').trim());
      assert.deepEqual(shown, expected);
      return true;
    });
  const tabs = ['all 113', 'critical 52', 'warning 0', 'not run yet 60', 'not failing 1'];
  const choose = (name) => page.locator('.tabs a', { hasText: name }).click();
  async function downloadCsv() {
    const [file] = await Promise.all([page.waitForEvent('download'), page.press('Download CSV')]);
    return readFileSync(await file.path(), 'utf8');
  }
  await seesTabs(...tabs);
  assert.match(await downloadCsv(), /"new-0","pending"[^]*"old-0","critical"/);

  await choose('critical');
  await page.sees('1 to 50 of 52');
  const firstPage = await names();
  await page.follow('Next');
  await page.sees('51 to 52 of 52');
  const failed = range(52).map((n) => `old-${n}`);
  assert.deepEqual([...firstPage, ...(await names())].sort(), failed.sort());
  assert.doesNotMatch(await downloadCsv(), /new-/);

  await choose('not run yet');
  await page.sees('1 to 50 of 60');
  await seesTabs(...tabs);
  await assertState(page.locator('tbody tr').first(), 'not run yet');
  await page.resize(360);
  await assertSound(page);
  await agent.put('agent/check/fail/service:new-0?note=broken');
  await seesTabs('all 113', 'critical 53', 'warning 0', 'not run yet 59', 'not failing 1');
  await page.getByRole('searchbox', { name: 'Search' }).fill('new-');
  await seesTabs('all 60', 'critical 1', 'warning 0', 'not run yet 59', 'not failing 0');

  await agent.put('agent/check/register', { Name: 'disk', TTL: '1h' });
  await page.navigate('dc1/nodes');
  await seesTabs('all 2', 'critical 0', 'warning 0', 'not run yet 1', 'not failing 1');

  // An older server cannot tell which rows are pending.
  await page.route(/status=pending/, (route) => route.fulfill({ status: 501, body: 'too old' }));
  await seesTabs('all 2', 'critical 1', 'warning 0', 'not failing 1');
});

test('the tiles fetch a single row to count all that have not run yet', async (t) => {
  const agent = await startDeployment(t, (n) => `new-${n}`);
  const page = await open(browser, agent, 'dc1/missing');
  t.after(() => page.release());
  const response = page.waitForResponse(/list\/services.*status=pending/);
  await page.navigate('dc1');
  const { Total, Rows } = await (await response).json();
  assert.deepEqual({ total: Total, rows: Rows.length }, { total: 60, rows: 1 });
  const tile = page.locator('.tiles li', { hasText: 'Services' });
  await until('none fails', async () => /\s0 with failing checks/.test(await tile.innerText()));
});

test('the heading of a service counts what has not run yet on all its pages', async (t) => {
  const agent = await startDeployment(t, () => 'large');
  const page = await open(browser, agent, 'dc1/services/large');
  t.after(() => page.release());
  const summary = page.locator('.service-summary');
  await assertState(summary, '60 not run yet');
  assert.equal(await summary.locator('.critical').count(), 0);
});

test('a node turns green with its first check, and not while that is unknown', async (t) => {
  const node = { Node: 'late', Address: '10.0.0.8' };
  await east.put('catalog/register', node);
  const page = await tab(t, 'east/nodes');
  await assertState(page.row('late'), 'not checked');
  await east.put('catalog/register', { ...node, Check: { Name: 'ping', Status: 'passing' } });
  await assertState(page.row('late'), 'passing');
  await page.route('**/v1/health/state/**', (route) => route.fulfill({ status: 500, body: 'no' }));
  await page.navigate('east/nodes');
  await page.settle();
  await assertState(page.row('late'), 'not failing');
});

test('the graph, queries and tests of links are not green about the unchecked', async (t) => {
  await Promise.all([addUnchecked('store'), east.register('front')]);
  await east.reportCalls('store', ['front'], { requests: 1 });
  const page = await tab(t, 'east/mesh?focus=store');
  await assertState(page.locator('.box[title=front]'), 'passing');
  await assertState(page.locator('.box[title=store]'), 'not failing');
  await assertSound(page);

  await east.call('POST', 'query', { Name: 'stores', Service: { Service: 'store' } });
  await page.navigate('east/queries');
  await assertState(page.row('stores'), '1 instance');
  await page.row('stores').getByText('1 not checked').waitFor();

  const json = [{ From: 'east', To: 'west', Link: 'port', State: 'untested', Detail: 'busy' }];
  await page.route('**/v1/operator/datacenter/west', (route) => route.fulfill({ json }));
  await page.navigate('east/datacenters');
  await page.press('Test links: west');
  await page.sees('Some links could not be tested.');
});

const putIntention = (source, destination, body) =>
  east.put(`connect/intentions/exact?source=${source}&destination=${destination}`, body);
const intentionsTo = async (name) =>
  (await east.get('connect/intentions'))
    .filter((intention) => intention.DestinationName === name)
    .map(({ SourceName, Action }) => `${SourceName} ${Action}`)
    .sort();
const askToDelete = (page, source) =>
  page.row(source).getByRole('button', { name: 'Delete' }).click();

for (const others of [[], ['app']])
  test(`deleting one of ${others.length + 1} intentions never takes a newer change`, async (t) => {
    const name = `till-${others.length}`;
    for (const source of ['web', ...others]) await putIntention(source, name, { Action: 'allow' });
    const kept = others.map((source) => `${source} allow`);
    const page = await tab(t, `east/intentions?search=${name}`);
    await askToDelete(page, 'web');
    await putIntention('web', name, { Action: 'allow', Description: 'still needed' });
    await page.press('Delete', 'dialog');
    await page.sees('Somebody else changed this intention meanwhile');
    await page.confirm('Cancel');
    await page.sees('still needed');

    // This deny comes between the page's read and its write.
    await page.route(/\/v1\/(config|connect\/intentions)/, async (route) => {
      if (route.request().method() !== 'GET') await putIntention('web', name, { Action: 'deny' });
      await route.continue();
    });
    await askToDelete(page, 'web');
    await page.press('Delete', 'dialog');
    await page.sees('Somebody else changed this entry meanwhile');
    await page.confirm('Cancel');
    await page.unrouteAll({ behavior: 'wait' });
    assert.deepEqual(await intentionsTo(name), [...kept, 'web deny']);

    await page.row('web').getByText('denied').waitFor();
    await askToDelete(page, 'web');
    await page.confirm('Delete');
    assert.deepEqual(await intentionsTo(name), kept);
  });

test('in a secondary, a deletion without check-and-set needs a second answer', async (t) => {
  for (const source of ['a', 'b', 'c']) await putIntention(source, 'far', { Action: 'allow' });
  const copied = async () => (await west.get('config/service-intentions/far')).Sources.length;
  await until('west has the intentions', async () => (await copied()) === 3);
  const page = await tab(t, 'west/intentions?search=far');
  await askToDelete(page, 'a');
  await page.confirm('Delete');
  assert.deepEqual(await intentionsTo('far'), ['b allow', 'c allow']);
  await page.row('a').waitFor({ state: 'detached' });

  // The response of a secondary whose entry differs from the primary's.
  await page.route('**/v1/config?cas=*', (route) => route.fulfill({ json: false }));
  await askToDelete(page, 'b');
  await page.press('Delete', 'dialog');
  await page.sees('Nothing was deleted: the copy in west differs');
  await assertSound(page);
  assert.deepEqual(await intentionsTo('far'), ['b allow', 'c allow']);
  await page.confirm('Delete anyway');
  assert.deepEqual(await intentionsTo('far'), ['c allow']);
});

test('the last intention can be deleted whatever its name, and if it has an ID', async (t) => {
  const page = await tab(t, 'east/intentions?search=lone');
  for (const DestinationName of ['.', '..', 'by-id']) {
    const intention = { SourceName: 'lone', DestinationName, Action: 'allow' };
    if (DestinationName === 'by-id') await east.call('POST', 'connect/intentions', intention);
    else await putIntention('lone', DestinationName, { Action: 'allow' });
    await askToDelete(page, DestinationName);
    await page.confirm('Delete');
    assert.deepEqual(await intentionsTo(DestinationName), []);
  }
});

test('a key is deleted only with the value that its page shows', async (t) => {
  await east.put('kv/motd', 'first');
  const page = await tab(t, 'east/kv/motd/edit');
  await page.sees('first');
  await page.pause();
  await east.put('kv/motd', 'second');
  await page.press('Delete');
  await page.press('Delete', 'dialog');
  await page.sees('motd has changed meanwhile');
  await page.confirm('Cancel');
  assert.equal(await east.get('kv/motd?raw'), 'second');
  await page.sees('second');
  await page.press('Delete');
  await page.confirm('Delete');
  assert.equal(await east.get('kv/motd?raw'), '');
});

// These restore the primary, so they come last.
test('the last intention of an entry that a secondary has kept is revoked everywhere', async (t) => {
  const actionIn = async (agent, name) =>
    (await agent.get('connect/intentions')).find((row) => row.DestinationName === name)?.Action;
  await putIntention('guest', 'kept', { Action: 'allow' });
  const backup = new Uint8Array(await (await east.send('GET', 'snapshot')).arrayBuffer());
  await putIntention('guest', 'kept', { Action: 'allow', Description: 'newer' });
  await putIntention('guest', 'lost', { Action: 'allow' });
  await until('west has the intentions', () => actionIn(west, 'lost'));
  await east.put('snapshot', backup);
  await until('west keeps both', async () => {
    const { Rows } = await west.get('operator/copies');
    return ['kept', 'lost'].every((name) => Rows.some((row) => row.Name === name));
  });
  const page = await tab(t, 'west/intentions?search=guest');
  for (const name of ['kept', 'lost']) {
    await askToDelete(page, name);
    await page.press('Delete', 'dialog');
    await page.sees('Nothing was deleted: the copy in west differs');
    assert.equal(await actionIn(west, name), 'allow');
    await page.confirm('Delete anyway');
    assert.equal(await actionIn(east, name), undefined);
    await until('west has deleted it', async () => !(await actionIn(west, name)));
  }
});

test('a secondary says if it may have deleted only its own version of an entry', async (t) => {
  const put = (Name, Protocol) => east.put('config', { Kind: 'service-defaults', Name, Protocol });
  const protocolIn = async (agent, name) =>
    (await agent.get('config/service-defaults')).find((entry) => entry.Name === name)?.Protocol;
  await Promise.all([put('shared', 'tcp'), put('forked', 'tcp')]);
  const backup = new Uint8Array(await (await east.send('GET', 'snapshot')).arrayBuffer());
  await put('forked', 'http');
  await until('west has the change', async () => (await protocolIn(west, 'forked')) === 'http');
  await east.put('snapshot', backup);
  await until('west keeps it', async () =>
    (await west.get('operator/copies')).Rows.some((row) => row.Name === 'forked'),
  );
  for (const [name, message, inPrimary] of [
    ['shared', 'Done.', undefined],
    ['forked', 'Deleted in west. The primary did not confirm', 'tcp'],
  ]) {
    const page = await tab(t, `west/config?kind=service-defaults&name=${name}`);
    await page.press('Delete');
    await page.confirm('Delete');
    await page.sees(message);
    assert.equal(await protocolIn(east, name), inPrimary);
  }
});
