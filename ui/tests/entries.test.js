// Edits of entries and intentions where they meet other writers, datacenters, tokens and settings.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { exactJson, parseExact } from '../src/json.js';
import { Agent, startDatacenters, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const [browser, [east, west]] = await Promise.all([launch(), startDatacenters(['east', 'west'])]);
after(() => browser.close());
await east.put('config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } });

async function tab(t, path, { at = east, token = at.token } = {}) {
  const page = await open(browser, at, path, { token });
  t.after(() => page.release());
  page.confirm = async (name) => {
    await page.press(name, 'dialog');
    await page.getByRole('dialog').waitFor({ state: 'hidden' });
  };
  return page;
}

const putSources = (Name, Sources) =>
  east.put('config', { Kind: 'service-intentions', Name, Sources });
const sourcesOf = async (name) => (await east.get(`config/service-intentions/${name}`)).Sources;
const NO_ADMIN = [{ Action: 'deny', HTTP: { PathPrefix: '/admin' } }];

async function askToAllow(page, source, destination) {
  await page.getByLabel('Source').fill(source);
  await page.getByLabel('Destination').fill(destination);
  await page.press('Add allow');
}

test('an allow warns before it removes rules, whatever the case of the destination', async (t) => {
  await putSources('pay', [{ Name: 'web', Description: 'the shop', Permissions: NO_ADMIN }]);
  const legacy = { SourceName: 'batch', DestinationName: 'pay', Action: 'deny', Meta: { a: 'b' } };
  await east.call('POST', 'connect/intentions', legacy);
  const [, batch] = await sourcesOf('pay');
  const page = await tab(t, 'east/config');
  await page.sees('web (HTTP rules), batch (denied)');
  await page.follow('Intentions');
  await askToAllow(page, 'web', 'Pay');
  const dialog = page.getByRole('dialog');
  await dialog.getByText('This removes its rules').waitFor();
  await dialog.getByText('path starts with /admin').waitFor();
  await assertSound(page);
  await page.confirm('Allow');
  const [{ Action, Description, Permissions }, other] = await sourcesOf('pay');
  assert.deepEqual([Action, Description, Permissions], ['allow', 'the shop', undefined]);
  assert.deepEqual(other, batch);
});

test('the owner of one destination adds an allow, but never over a newer deny', async (t) => {
  const token = await east.tokenWith(
    'owner',
    'service "till" { policy = "read" intentions = "write" }',
  );
  const deny = (source) =>
    east.put(`connect/intentions/exact?source=${source}&destination=till`, { Action: 'deny' });
  const actions = async () => (await sourcesOf('till')).map(({ Name, Action }) => [Name, Action]);
  const page = await tab(t, 'east/intentions', { token });
  await askToAllow(page, 'web', 'till');
  await deny('web');
  await page.press('Allow', 'dialog');
  await page.sees('Somebody else changed this intention meanwhile. Nothing was saved.');
  await page.confirm('Cancel');

  // This deny comes between the page's read and its write.
  await page.route('**/v1/config?cas=*', (route) => deny('app').then(() => route.continue()), {
    times: 1,
  });
  await askToAllow(page, 'app', 'till');
  await page.press('Allow', 'dialog');
  await page.sees('Somebody else changed this entry meanwhile');
  await page.confirm('Cancel');

  // A change of another source is no conflict.
  await askToAllow(page, 'cart', 'till');
  await deny('bot');
  await page.confirm('Allow');
  assert.deepEqual(await actions(), [
    ['web', 'deny'],
    ['app', 'deny'],
    ['bot', 'deny'],
    ['cart', 'allow'],
  ]);
});

test('a limited token is told which permission it lacks', async (t) => {
  await putSources('vault', [{ Name: 'web', Action: 'allow' }]);
  await east.reportCalls('vault', ['web'], { requests: 1 });
  const token = await east.tokenWith('keys', 'key_prefix "" { policy = "read" }');
  const page = await tab(t, 'east/mesh', { token });
  await page.sees('Calls need service:read on both services');
  await page.follow('Intentions');
  await page.sees('There is nothing here that you may read.');
  await page.sees('This needs permission service:read.');
  await page.follow('Configuration');
  await page.sees('needs service:read on it, and most others need mesh:read');
  await assertSound(page);
});

test('a review warns about targets that have no instance and no entry', async (t) => {
  await east.register('db');
  await east.put('config', {
    Kind: 'service-resolver',
    Name: 'alias',
    Redirect: { Service: 'db' },
  });
  const page = await tab(t, 'east/missing');
  async function warningsOf(Kind, fields) {
    await page.navigate(`east/config?kind=${Kind}&name=front&mode=edit`);
    const text = JSON.stringify({ Kind, Name: 'front', ...fields });
    await page.getByLabel('The entry as JSON').fill(text);
    await page.press('Review');
    await page.sees('find this entry valid');
    const all = await page.locator('.notice.warning').allInnerTexts();
    return all.map((warning) => warning.match(/no entry of (.*) in east/)?.[1]);
  }
  const Splits = ['db', 'alias', 'front', 'v3'].map((Service) => ({ Service, Weight: 25 }));
  const Targets = [{ Service: 'spare' }, { Service: 'far', Datacenter: 'west' }];
  const Routes = [{ Destination: { Service: 'admin' } }];
  assert.deepEqual(await warningsOf('service-resolver', { Redirect: { Service: 'dbb' } }), ['dbb']);
  assert.deepEqual(await warningsOf('service-resolver', { Redirect: { Service: 'DB' } }), []);
  assert.deepEqual(await warningsOf('service-resolver', { Failover: { '*': { Targets } } }), [
    'spare',
  ]);
  assert.deepEqual(await warningsOf('service-splitter', { Splits }), ['v3']);
  assert.deepEqual(await warningsOf('service-router', { Routes }), ['admin']);
});

test('JSON keeps large integers, and strings that look like them', () => {
  const text =
    '{"a":[-9007199254740993,18446744073709551615,1.5e+300,7],"b":"\\" 9007199254740993","\\\\":"\\\\ud8001"}';
  assert.equal(exactJson(parseExact(text)), text);
  assert.equal(exactJson(JSON.parse(JSON.stringify(parseExact(text)))), text);
});

test('an edit keeps large integers, and a member named flags', async (t) => {
  const stored = async (path) => (await east.send('GET', `config/${path}`)).text();
  const large = /"MaxInboundConnections": ?9007199254740993\b/;
  await east.put(
    'config',
    '{"Kind":"service-defaults","Name":"big","MaxInboundConnections":9007199254740993,"Meta":{"a":"old"}}',
  );
  const page = await tab(t, 'east/config?kind=service-defaults&name=big&mode=edit');
  const editor = page.getByLabel('The entry as JSON');
  await editor.fill((await editor.inputValue()).replace('old', 'new'));
  await page.press('Review');
  await page.sees('Your change');
  assert.deepEqual(await page.locator('.difference ins').allInnerTexts(), ['    "a": "new"']);
  await page.press('Save');
  await page.sees('All entries');
  assert.match(await stored('service-defaults/big'), large);

  const entry = { Kind: 'service-intentions', Name: 'flagged', Meta: { flags: '007' } };
  await east.put('config', { ...entry, Sources: [{ Name: 'web', Action: 'allow' }] });
  await page.visit('east/intentions?search=flagged');
  await page.press('Deny');
  await page.confirm('Deny');
  const { Meta, Sources } = await east.get('config/service-intentions/flagged');
  assert.deepEqual([Meta, Sources[0].Action], [entry.Meta, 'deny']);
});

test('with older servers, an entry is not called valid, and its warning follows', async (t) => {
  const page = await tab(t, 'east/config?kind=service-defaults&name=late&mode=edit');
  await page.route('**/v1/dry-run/config', (route) => route.fulfill({ status: 501, body: 'old' }));
  const entry = { Kind: 'service-defaults', Name: 'late', Mode: 'transparent' };
  await page.getByLabel('The entry as JSON').fill(JSON.stringify(entry));
  await page.press('Review');
  await page.sees('The servers run an earlier version');
  assert.equal(await page.getByText('find this entry valid').count(), 0);
  await page.press('Save');
  await page.sees('All entries');
  await page.locator('.notice.warning').getByText('Mode').waitFor();
  assert.equal((await east.get('config/service-defaults/late')).Mode, 'transparent');
});

test('a read-only UI has no way to edit, not even by the address', async (t) => {
  const at = await Agent.start('viewer', { hcl: 'ui_config { read_only = true }' });
  t.after(() => at.kill());
  await at.ready();
  await at.put('connect/intentions/exact?source=web&destination=db', { Action: 'allow' });
  await at.reportCalls('db', ['web'], { requests: 1 });
  const page = await tab(t, 'dc1/missing', { at });
  for (const [path, content] of [
    ['mesh', 'td'],
    ['intentions?source=web&destination=db', 'td'],
    ['config?mode=new', 'td'],
    ['config?kind=service-intentions&name=db&mode=edit', '.code'],
  ]) {
    await page.navigate(`dc1/${path}`);
    await page.locator(content).first().waitFor();
    assert.deepEqual(await page.locator('main :is(button, form)').allInnerTexts(), ['Pause'], path);
  }
});

test('with the mesh off, its pages say how to turn it on', async (t) => {
  const at = await Agent.start('plain', { hcl: 'connect { enabled = false }' });
  t.after(() => at.kill());
  const page = await tab(t, 'dc1/mesh', { at: await at.ready() });
  await page.sees('connect { enabled = true }');
  await page.follow('Intentions');
  await page.sees('The mesh is off');
  await page.follow('Configuration');
  await page.sees('No configuration entries');
  await assertSound(page);
});

test('in a secondary, every edit says that it changes all datacenters', async (t) => {
  const reach = 'This changes all datacenters that have the same primary, not only west.';
  await putSources('shared', [{ Name: 'web', Action: 'allow' }]);
  await until('the copy', () => west.get('config/service-intentions/shared'));
  const page = await tab(t, 'west/intentions?search=shared');
  await page.press('Deny');
  await page.getByRole('dialog').getByText(reach).waitFor();
  await page.confirm('Deny');
  assert.equal((await sourcesOf('shared'))[0].Action, 'deny');
  await page.press('HTTP rules');
  await page.sees('Rule 1');
  await page.sees(reach);
  await page.visit('west/config?kind=service-intentions&name=shared');
  await page.press('Delete');
  await page.getByRole('dialog').getByText(reach).waitFor();
  await page.confirm('Cancel');
  await page.press('Edit');
  await page.getByLabel('The entry as JSON').waitFor();
  await page.sees(reach);
});

// It is the last test, because it stops the primary.
test('without the primary, a review names who checked, until the save fails', async (t) => {
  const page = await tab(t, 'west/config?kind=service-defaults&name=new&mode=edit', { at: west });
  await page.getByLabel('The entry as JSON').waitFor();
  await east.kill();
  await page.press('Review');
  await page.sees('The servers of west find this entry valid.');
  await page.sees('Saving needs the primary datacenter');
  await page.press('Save');
  await page.getByRole('alert').getByText('the primary datacenter "east"').waitFor();
  assert.equal(await page.getByText('find this entry valid').count(), 0);
});
