// Two datacenters with access control: the switcher, and the pages Datacenters and Prepared queries.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { ROOT_TOKEN, range, startDatacenters } from './agents.js';
import { assertSound, launch, open, tabTo } from './browser.js';

const [browser, [east, west]] = await Promise.all([launch(), startDatacenters(['east', 'west'])]);
after(() => browser.close());
await Promise.all([
  east.put('kv/color', 'red'),
  west.put('kv/color', 'green'),
  west.register('db', { node: '<b>n1</b>' }),
]);
const page = await open(browser, east, 'east/kv/color/edit?mode=edit', { token: ROOT_TOKEN });

async function switchTo(name) {
  await page.locator('header summary').click();
  await page.locator('.switcher').getByRole('link', { name }).click();
  await page.getByLabel(`Datacenter: ${name}`).waitFor();
}

test('the switcher keeps the data, drafts and writes of datacenters apart', async () => {
  await page.locator('textarea').fill('a draft');
  await switchTo('west');
  await page.sees('green');
  await page.press('Edit');
  assert.equal(await page.locator('textarea').inputValue(), 'green');
  await page.locator('textarea').fill('blue');
  await page.press('Review');
  await page.press('Save');
  await page.sees('Saved.');
  const values = await Promise.all([east, west].map((it) => it.get('kv/color?raw')));
  assert.deepEqual(values, ['red', 'blue']);

  await page.visit('west/services/db');
  await page.sees('db.service.west.consul');
  await page.sees('open the UI of an agent in west');
  assert.equal(await page.getByText(/^\s*(Maintenance|Drain|Load balancers)\s*$/).count(), 0);
  await page.locator('header summary').click();
  await assertSound(page);
});

test('queries show what they return, after a failover and for the name of a template', async () => {
  const create = (query) => east.call('POST', 'query', query);
  const Failover = { Targets: [{ Datacenter: 'west', Service: 'db' }] };
  await Promise.all([
    create({ Name: 'cache', Service: { Service: 'cache', Failover } }),
    create({
      Name: 'any-',
      Template: { Type: 'name_prefix_match' },
      Service: { Service: '${name.suffix}' },
    }),
    ...range(50).map((n) => create({ Name: `more-${n}`, Service: { Service: 'consul' } })),
  ]);
  await page.visit('east/queries');
  await page.sees(/1 instance\s+of db in west, after 1 failover/);
  await page.sees('<b>n1</b> 10.0.0.1:8080');
  await page.sees('1 to 50 of 52');
  await page.getByLabel('Search', { exact: true }).last().fill('any');
  await page.getByText('cache').first().waitFor({ state: 'detached' });
  await page.getByLabel('Try a name').fill('cache');
  await page.sees('This template does not answer that name.');
  await page.getByLabel('Try a name').fill('any-consul');
  await page.sees(/1 instance\s+of consul in east/);
  await assertSound(page);
});

test('the map shows replication, and the links can be tested', async () => {
  await page.setViewportSize({ width: 390, height: 800 });
  await page.follow('Datacenters');
  await page.locator('.map .lag.passing').waitFor();
  await page.sees('tokens and policies from east');
  await tabTo(page, 'Test links');
  await page.sees('No link is broken.');
  await page.sees('From west to east');
  await assertSound(page);
});

test('a datacenter that is down or unknown shows an error, and the switcher works', async () => {
  await west.kill();
  await switchTo('west');
  await page.locator('.map .critical', { hasText: 'no answer' }).waitFor();
  assert.match(await page.locator('.map g.critical').textContent(), /0 of 1 servers/);
  await page.follow('Nodes');
  await page.sees('The datacenter west does not answer.');
  await switchTo('east');
  await page.sees('east-1');
  await page.visit('north/nodes');
  await page.sees('This agent knows no datacenter named north.');
  assert.equal(await page.locator('main table').count(), 0);
});
