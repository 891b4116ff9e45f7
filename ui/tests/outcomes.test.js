// What really happens: muted problems, the wording of reasons, and DNS lookups that fail.
import assert from 'node:assert/strict';
import { Resolver } from 'node:dns/promises';
import { after, test } from 'node:test';

import { ACL, Agent, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const LOOKUP_INTERVAL_MS = 200;

const [browser, agent] = await Promise.all([launch(), Agent.start('dev').then((it) => it.ready())]);
after(() => browser.close());
await agent.register('web', { status: 'critical', output: 'no database' });

async function tab(t, path, options) {
  const page = await open(browser, agent, `dc1/${path}`, options);
  t.after(() => page.release());
  page.headline = (name) => page.getByRole('heading', { level: 1, name }).waitFor();
  return page;
}

test('a muted problem stays visible, and does not count for the verdict', async (t) => {
  const page = await tab(t, '');
  await page.headline('1 thing needs you');
  await page.press('Mute');
  await page.getByLabel('Reason').fill('moving <b>it</b>');
  await page.getByLabel('Ends').selectOption('4');
  await assertSound(page);
  await page.press('Mute', 'dialog');
  await page.headline('All is well');
  const entry = page.locator('[data-id="service-failing/web"]');
  assert.match(await entry.innerText(), /muted[^]*no healthy instance[^]*moving <b>it<\/b>/);
  assert.equal(await page.locator('.problems .critical').count(), 0);
  await page.sees('1 muted');
  await assertSound(page);
  const [{ Since, Until }] = await agent.get('status/mutes');
  assert.equal(Date.parse(Until) - Date.parse(Since), 4 * 3_600_000);

  await page.press('Unmute');
  await page.press('Unmute', 'dialog');
  await page.headline('1 thing needs you');
});

test('ending the mute of a whole kind needs a second answer', async (t) => {
  await agent.put('status/mute?id=service-failing', { Reason: 'drill', Duration: '1h' });
  const page = await tab(t, '');
  await page.press('Unmute');
  await page.press('Unmute', 'dialog');
  await page.sees('Unmute all problems of the kind service-failing?');
  assert.equal((await agent.get('status/mutes')).length, 1);
  await page.press('Unmute all', 'dialog');
  await page.headline('1 thing needs you');
});

test('a cause is translated by its code, and stays English without a known one', async (t) => {
  const page = await tab(t, 'missing', { locale: 'zh-CN' });
  const diagnosis = await agent.get('status/problems');
  const words = { Cause: 'the moon is full', NextStep: 'Wait for the night.' };
  const problem = (ID, more) => ({ ...diagnosis.Problems[0], ID, ...words, ...more });
  const Problems = [
    problem('known', { Reason: { Code: 'disk-full' }, Error: 'no space <left>' }),
    problem('older', { Reason: undefined }),
    problem('newer', { Reason: { Code: 'moon-phase' } }),
  ];
  await page.route('**/v1/status/problems*', (route) =>
    route.fulfill({ json: { ...diagnosis, Total: 3, Problems } }),
  );
  await page.navigate('dc1/');
  const textOf = (id) => page.locator(`[data-id=${id}]`).innerText();
  assert.match(await textOf('known'), /磁盘已满或将满[^]*no space <left>/);
  assert.doesNotMatch(await textOf('known'), /moon|night/);
  for (const id of ['older', 'newer'])
    assert.match(await textOf(id), /the moon is full[^]*Wait for the night\./);
});

test('errors without a code stay raw, and the fixed texts of the API are translated', async (t) => {
  const page = await tab(t, 'missing', { locale: 'zh-CN' });
  const diagnosis = await agent.get('status/problems');
  const problem = (Code, more) => ({
    ...diagnosis.Problems[0],
    ID: Code,
    Reason: { Code },
    ...more,
  });
  const error = 'n1: the node is down';
  const note = 'The proxy may have an old configuration: it is not connected to its agent.';
  const codes = ['keys-refused', 'rollout-stopped', 'name-shared', 'copy-error', 'backup-error'];
  const Problems = [
    ...codes.map((code) => problem(code, { Kind: code, Error: error })),
    problem('no-servers', { Kind: 'no-servers', Error: 'no server answers in time' }),
    problem('proxy-note', { Kind: 'proxy-outdated', Output: note }),
    problem('planned-work', { Output: 'Load balancers prefer other instances.' }),
    problem('copy-behind', { Copies: { Names: ['mesh entries', 'app/'], Count: 2 } }),
  ];
  await page.route('**/v1/status/problems*', (route) =>
    route.fulfill({ json: { ...diagnosis, Total: Problems.length, Problems } }),
  );
  await page.navigate('dc1/');
  const entry = (id) => page.locator(`[data-id=${id}]`);
  const rawTextOf = (id) => entry(id).locator('.output').innerText();
  for (const code of codes) assert.equal(await rawTextOf(code), error, code);
  assert.equal(await rawTextOf('no-servers'), 'no server answers in time');
  assert.equal(await rawTextOf('proxy-note'), note);
  assert.match(await entry('planned-work').innerText(), /负载均衡器会优先选择其他实例。/);
  assert.match(await entry('copy-behind').innerText(), /网格配置条目.*app\//);
});

test('a missing service names the node that its last instance was on', async (t) => {
  await until('web fails', async () => (await agent.get('status/problems')).Total > 0);
  const diagnosis = await agent.get('status/problems');
  const Reason = { Code: 'node-left', Node: 'c<1>' };
  const missing = { ID: 'gone', Kind: 'service-missing', Cause: '', NextStep: '', Reason };
  const Problems = [{ ...diagnosis.Problems[0], ...missing }];
  for (const [locale, expected] of [
    ['en-US', /last instance was on c<1>, which has left[^]*Start the agent on c<1> again/],
    ['zh-CN', /最后一个实例[^]*c<1>/],
  ]) {
    const page = await tab(t, 'missing', { locale });
    await page.route('**/v1/status/problems*', (route) =>
      route.fulfill({ json: { ...diagnosis, Problems } }),
    );
    await page.navigate('dc1/');
    assert.match(await page.locator('[data-id=gone]').innerText(), expected);
  }
});

test('the headline of a flapping check names its instance, if it has one', async (t) => {
  const unsteady = await (await Agent.start('unsteady')).ready();
  t.after(() => unsteady.kill());
  for (const status of ['passing', 'critical', 'passing', 'critical', 'passing']) {
    await unsteady.register('shop', { id: 'shop-2', status });
    const Check = { Name: 'disk', Status: status };
    await unsteady.put('catalog/register', { Node: 'n2', Address: '10.0.0.2', Check });
  }
  for (const [locale, ofInstance, ofNode] of [
    [
      'en-US',
      'The check answers of shop-2 on n1 is flapping.',
      'The check disk on n2 is flapping.',
    ],
    ['zh-CN', 'n1 上实例 shop-2 的检查 answers 正在抖动。', 'n2 上的检查 disk 正在抖动。'],
  ]) {
    const page = await open(browser, unsteady, 'dc1/', { locale });
    t.after(() => page.release());
    const headline = (id) => page.locator(`[data-id="check-flapping/${id}"] .what`).innerText();
    assert.equal(await headline('service/shop'), ofInstance);
    assert.equal(await headline('n2'), ofNode);
  }
});

test('a service is not called "in DNS" while real lookups fail', async (t) => {
  const guarded = await (await Agent.start('guarded', { hcl: ACL })).ready();
  t.after(() => guarded.kill());
  await guarded.register('shop');
  const rules = ['service', 'node'].map((kind) => `${kind}_prefix "" { policy = "read" }`);
  const Token = await guarded.tokenWith('dns', rules.join('\n'));
  await guarded.put('agent/token/dns', { Token });
  const resolver = new Resolver();
  resolver.setServers([`${guarded.address}:8600`]);
  const lookUp = () => resolver.resolve4('shop.service.consul').catch(String);
  const looking = setInterval(lookUp, LOOKUP_INTERVAL_MS);
  t.after(() => clearInterval(looking));

  const page = await open(browser, guarded, 'dc1/services/shop', { token: guarded.token });
  t.after(() => page.release());
  const lookups = page.getByRole('row').filter({ hasText: 'DNS lookups' });
  const inDns = page.locator('.verdicts').getByText('in DNS', { exact: true });
  await lookups.getByText('working').waitFor();
  await inDns.waitFor();

  const { AccessorID } = await guarded.get('acl/token/self', Token);
  await guarded.call('DELETE', `acl/token/${AccessorID}`);
  await lookups.getByText('failing').waitFor();
  await lookups.getByText('The token for DNS does not exist').waitFor();
  assert.equal(await inDns.count(), 0);
  await assertSound(page);

  // The lookups may fail on another agent, while this one expects them to work.
  const json = await guarded.get('status/activity?service=shop');
  await page.route('**/v1/status/activity*', (route) => route.fulfill({ json }));
  clearInterval(looking);
  await guarded.put('agent/token/dns', { Token: guarded.token });
  await page.locator('.verdicts').getByText('DNS lookups fail').waitFor();
});
