// What a visitor sees without a token, with one that only reads, and with one that writes a part.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { assertSound, launch, open } from './browser.js';
import { PLAIN_NAMES, show, startSite, visitsOf } from './site/visits.js';

const ANONYMOUS = 'acl/token/00000000-0000-0000-0000-000000000002';
/** All buttons that change nothing. */
const HARMLESS = [
  'Copy',
  'Details and actions',
  'Download CSV',
  'Download the value',
  'Enlarge',
  'Export',
  'Log in',
  'Pause',
  'Refresh',
  'Show values',
  'Test links',
];

const [browser, { agent }] = await Promise.all([launch(), startSite(PLAIN_NAMES)]);
after(() => browser.close());

async function tab(t, path, token) {
  const page = await open(browser, agent, `east/${path}`, { token });
  t.after(() => page.release());
  page.refusals = [];
  page.on(
    'response',
    (response) => response.status() === 403 && page.refusals.push(response.url()),
  );
  page.buttons = async () => {
    await page.settle();
    const texts = await page.locator('main button:not(.copy button)').allInnerTexts();
    return texts.map((text) => text.trim());
  };
  return page;
}

test('the first visit shows the login, unless the anonymous token can read something', async (t) => {
  // The anonymous token may write keys that do not exist.
  const page = await tab(t, 'services');
  await page.getByLabel('Token secret').waitFor();
  await assertSound(page);
  assert.equal(page.url(), `${agent.url}/ui/east/services`);
  await page.press('Continue without a token');
  await page.sees('There is no service that you may read');
  await page.reload();
  await page.sees('There is no service that you may read');
  // The steps below are first visits again.
  await page.evaluate(() => sessionStorage.clear());

  await agent.put('kv/deploy/notes', 'public');
  await page.visit('east/kv/');
  await page.sees('deploy/notes');
  await agent.call('DELETE', 'kv/deploy/notes');

  await agent.tokenWith('discovery', 'service_prefix "" { policy = "read" }');
  await agent.put(ANONYMOUS, { Policies: [{ Name: 'discovery' }] });
  await page.visit('east/intentions');
  await page.sees('billing');
  await agent.put(ANONYMOUS, { Policies: [] });

  await page.visit('east/nodes');
  await page.getByLabel('Token secret').fill(agent.token);
  await page.press('Log in');
  await page.sees('east-1');
  await page.press('Log out', 'header');
  await page.getByLabel('Token secret').waitFor();
  assert.deepEqual(page.refusals, []);
});

test('a token that only reads sees no button that writes, and is never refused', async (t) => {
  const Policies = [{ Name: 'builtin/global-read-only' }];
  const page = await tab(t, 'nodes', (await agent.put('acl/token', { Policies })).SecretID);
  const found = [];
  // Nothing is written before the name of a new key or entry is known.
  const visits = Object.entries(visitsOf(PLAIN_NAMES)).filter(
    ([name]) => !['key-new', 'entry-new'].includes(name),
  );
  for (const [name, { path }] of visits) {
    await show(page, 'east', { path, shows: 'main h1' });
    const harmless = name.startsWith('key') ? HARMLESS.filter((it) => it !== 'Copy') : HARMLESS;
    const buttons = (await page.buttons()).filter((text) => !harmless.includes(text));
    const editors = await page.locator('main :is(textarea, [type=range]:enabled)').count();
    found.push(...buttons.map((text) => `${name}: ${text}`), ...(editors ? [name] : []));
  }
  assert.deepEqual(found, []);

  await page.navigate('east/kv/create');
  await page.getByLabel('Name').fill('mine');
  await page.press('Review');
  await page.sees('This needs permission key:write.');
  assert(await page.getByRole('button', { name: 'Save' }).isDisabled());
  assert.deepEqual(page.refusals, []);
});

test('a token sees the buttons for exactly those names that it may write', async (t) => {
  const token = await agent.tokenWith(
    'billing-team',
    `key_prefix "" { policy = "read" } key_prefix "app/deploy/" { policy = "write" }
    node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }
    service "billing" { policy = "write" intentions = "write" }`,
  );
  const page = await tab(t, 'nodes', token);
  for (const [path, button, isShown] of [
    ['kv/app/deploy/timeouts/edit', 'Edit', true],
    ['kv/app/features/edit', 'Edit', false],
    ['kv/app/deploy/', 'Delete', true],
    ['kv/app/', 'Delete', false],
    ['kv/empty/', 'New key', true],
    ['services/billing?open=n1/billing-1', 'Drain', true],
    ['services/web', 'Drain', false],
    ['nodes/n1', 'Maintenance', false],
    ['intentions', 'Add allow', true],
    ['config', 'New entry', true],
    ['config?kind=service-router&name=billing', 'Edit', true],
    ['config?kind=proxy-defaults&name=global', 'Edit', false],
  ]) {
    await page.navigate(`east/${path}`);
    assert.equal((await page.buttons()).includes(button), isShown, `${button} on ${path}`);
  }
  assert.deepEqual(page.refusals, []);
});

test('while the agent cannot say what a token may do, pages offer no change', async (t) => {
  const page = await tab(t, 'nodes', agent.token);
  await page.route('**/v1/internal/acl/authorize*', (route) =>
    route.fulfill({ status: 500, body: 'No cluster leader' }),
  );
  await page.visit('east/nodes/n1');
  await page.sees('Sessions');
  assert(!(await page.buttons()).includes('Maintenance'));

  await page.unrouteAll();
  await page.visit('east/nodes/n1');
  await page.getByRole('button', { name: 'Maintenance' }).waitFor();
});

test('a tab whose token is gone does not keep sending requests that are refused', async (t) => {
  const page = await tab(t, 'missing', '00000000-0000-0000-0000-00000000dead');
  await page.clock.install();
  await page.visit('east/services');
  await page.sees('ACL not found');
  await page.settle();
  page.refusals.length = 0;
  await page.clock.runFor(20_000);
  await page.settle();
  assert.deepEqual(page.refusals, []);
});

test('lists and the search show no values of keys until they are asked for', async (t) => {
  await agent.put('kv/db/password', 'hunter2');
  const page = await tab(t, 'kv/db/', agent.token);
  const isRevealed = async () => (await page.content()).includes('hunter2');
  await page.getByRole('row').getByText('password').waitFor();
  await page.getByRole('combobox').fill('db/pass');
  await page.getByRole('option').getByText('db/password').waitFor();
  assert(!(await isRevealed()));
  await page.keyboard.press('Escape');
  await page.press('Show values');
  await page.sees('hunter2');
  await page.press('Hide values');
  assert(!(await isRevealed()));
});

test('the editor warns about broken YAML, in a key that is named so or that held YAML', async (t) => {
  const page = await tab(t, 'kv/', agent.token);
  const broken = 'server:\n  port: 80\n host: [a\n';
  for (const [key, before, after, warning] of [
    ['a.yaml', '', broken, /This is not valid YAML\. Line 3: /],
    ['data', '# Spring\nserver:\n  port: 80\n', broken, /This is not valid YAML/],
    ['a.json', '', '{', /This is not valid JSON/],
    ['b.yml', '{}', 'a: !Ref b\n---\nc: &d 1\ne: *d\n'],
    ['motd', 'Welcome', broken],
    ['note', 'todo: a: b', broken],
  ]) {
    await agent.put(`kv/syntax/${key}`, before);
    await page.navigate(`east/kv/syntax/${key}/edit?mode=edit`);
    await page.getByLabel('Value').fill(after);
    await page.press('Review');
    await page.settle();
    if (warning) await page.sees(warning);
    else assert.deepEqual(await page.locator('main .notice').allInnerTexts(), [], key);
    await page.press('Save');
    await page.sees('Saved.');
  }
});
