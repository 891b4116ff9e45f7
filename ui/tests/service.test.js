// The page of a service: instances, calls, routing, intentions, and the sliders of a canary.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, test } from 'node:test';

import { countedMinutes, errorShare, latestMinutes } from '../src/service/rates.js';
import { WHOLE, withWeight } from '../src/service/weights.js';
import { Agent, ROOT_TOKEN, range, startDatacenters, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const [browser, [east, west], local, plain] = await Promise.all([
  launch(),
  startDatacenters(['east', 'west'], (name) =>
    name === 'west' ? 'ui_config { read_only = true }' : '',
  ),
  ...['run_sidecars = true', 'enabled = false'].map(async (setting) =>
    (await Agent.start('dev', { hcl: `connect { ${setting} }` })).ready(),
  ),
]);
after(() => browser.close());
const HTTP = { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } };
await Promise.all([east, local].map((agent) => agent.put('config', HTTP)));

async function tab(t, agent, path, options = {}) {
  const page = await open(browser, agent, path, { token: agent.token, ...options });
  t.after(() => page.release());
  /** The text of each element, without the white space of its layout. */
  page.lines = async (selector) =>
    (await page.locator(selector).allInnerTexts()).map((text) => text.replace(/\s+/g, ' ').trim());
  page.slider = (name) => page.getByRole('slider', { name, exact: true });
  page.weights = () =>
    page.locator('.canary [type=number]').evaluateAll((all) => all.map((it) => Number(it.value)));
  return page;
}

/** An instance and its sidecar on a node without an agent. */
async function addInstance(agent, name, version, { sidecar = 'passing', more = {} } = {}) {
  const [ID, Meta] = [`${name}-${version}`, { version }];
  const node = { Node: 'n1', Address: '10.0.0.1' };
  await agent.put('catalog/register', {
    ...node,
    Service: { ID, Service: name, Port: 80, Meta, ...more },
    Check: {
      CheckID: ID,
      Name: 'answers',
      ServiceID: ID,
      Status: 'passing',
      Output: '200 OK',
      Notes: 'Ask team blue',
    },
  });
  const ServiceID = `${ID}-sidecar-proxy`;
  const Proxy = { DestinationServiceName: name, DestinationServiceID: ID };
  await agent.put('catalog/register', {
    ...node,
    Service: {
      Kind: 'connect-proxy',
      ID: ServiceID,
      Service: `${name}-sidecar-proxy`,
      Port: 21000,
      Meta,
      Proxy,
    },
    Check: {
      CheckID: ServiceID,
      Name: 'listens',
      ServiceID,
      Status: sidecar,
      Output: 'dial 21000',
    },
  });
}

/** Three subsets, of which the last has no instance, and a splitter if there are weights. */
async function addCanary(Name, weights) {
  const versions = ['v1', 'v2', 'v3'];
  for (const version of versions.slice(0, 2)) await addInstance(east, Name, version);
  const Subsets = Object.fromEntries(
    versions.map((it) => [it, { Filter: `Service.Meta.version == ${it}` }]),
  );
  await east.put('config', { Kind: 'service-resolver', Name, Subsets, DefaultSubset: 'v1' });
  const Splits = weights?.map((Weight, at) => ({
    Weight,
    ServiceSubset: versions[at],
    RequestHeaders: { Set: { 'x-version': versions[at], flags: '007' } },
  }));
  const entry = { Kind: 'service-splitter', Name, Splits, Meta: { owner: 'blue' } };
  if (weights) await east.put('config', entry);
  return entry;
}

const splitter = (name) => east.get(`config/service-splitter/${name}`);
const storedWeights = async (name) => (await splitter(name)).Splits.map((split) => split.Weight);

async function save(page, result = 'Saved.') {
  await page.press('Save', 'dialog');
  await page.locator('dialog').waitFor({ state: 'detached' });
  await page.sees(result);
}

test('weights always add up to 100 %, and the main one makes up the difference', (t) => {
  const moved = (weights, at, weight) => withWeight(weights, { at, weight, main: 0 });
  assert.deepEqual(moved([7000, 2000, 1000], 2, 2500), [5500, 2000, 2500]);
  assert.deepEqual(moved([7000, 2000, 1000], 2, 9000), [0, 1000, 9000]);
  assert.deepEqual(moved([7000, 2000, 1000], 0, 4000), [4000, 4000, 2000]);
  assert.deepEqual(moved([WHOLE, 0, 0, 0], 0, 0), [0, 3333, 3334, 3333]);
  let seed = Number(process.env.SEED ?? 1 + Math.floor(Math.random() * 1e9));
  t.diagnostic(`SEED=${seed}`);
  const below = (end) => (seed = (seed * 48271) % 2147483647) % end;
  for (const count of [2, 3, 7]) {
    let weights = range(count).map((at) => (at ? 0 : WHOLE));
    for (let round = 0; round < 1000; round++) {
      const [at, weight] = [below(count), below(WHOLE + 1)];
      weights = moved(weights, at, weight);
      assert.deepEqual([weights[at], weights.reduce((sum, it) => sum + it)], [weight, WHOLE]);
      assert(weights.every((it) => Number.isInteger(it) && it >= 0));
    }
  }
});

test('an instance shows its registration and its sidecar, which the list folds too', async (t) => {
  const more = {
    Tags: ['blue'],
    Weights: { Passing: 7, Warning: 2 },
    Locality: { Region: 'eu', Zone: 'eu-1a' },
  };
  await addInstance(east, 'shop', 'v1', { more });
  await addInstance(east, 'shop', 'v2', { sidecar: 'critical' });
  const page = await tab(t, east, 'east/services?search=shop');
  await page.sees('dial 21000');
  assert.deepEqual(await page.lines('tbody td:first-child'), ['shop']);
  await page.follow('shop');
  await page.sees('1 sidecar fails');
  await page.sees('1 of 2 instances pass');
  assert.deepEqual(await page.lines('.labels b'), ['shop-v2', 'shop-v1']);
  const row = (id) => page.locator('.instance-list > li').filter({ hasText: id });
  assert.match(await row('shop-v1').innerText(), /blue\s+version=v1[^]*zone eu-1a · weight 7/);
  assert.match(await row('shop-v2').innerText(), /^critical[^]*not in the mesh[^]*dial 21000/);
  await row('shop-v1').getByRole('button').click();
  for (const text of ['7 while it passes, 2 with a warning', 'Ask team blue', '200 OK'])
    await page.sees(text);
  await assertSound(page);
  await page.follow('shop-v2-sidecar-proxy');
  await page.sees('These are the sidecars of shop.');
  await page.sees('1 of 2 instances pass');
});

test('the heading never contradicts the rows, and a page says that the mesh is off', async (t) => {
  await plain.register('web', { status: 'critical' });
  const page = await tab(t, plain, 'dc1/services/web');
  await page.sees('0 of 1 instances pass');
  await plain.register('web');
  await page.sees(/^\s*in health reads/);
  assert.deepEqual(await page.lines('.service-summary'), ['1 of 1 instances pass']);
  await plain.register('web', { status: 'warning' });
  await page.sees(/^\s*1 with a warning/);
  assert.deepEqual(await page.lines('.instance > .state'), ['warning']);
  await page.sees('The mesh is off.');
  await assertSound(page);
});

test('real calls have a rate and a latency, and an outage is at the top of the page', async (t) => {
  const backend = createServer((_, answer) => answer.end())
    .listen(9001, local.address)
    .unref();
  await once(backend, 'listening');
  const register = (Name, Port, Proxy) =>
    local.put('agent/service/register', {
      Name,
      Port,
      Address: local.address,
      Connect: { SidecarService: { Proxy } },
    });
  const upstream = (DestinationName, LocalBindPort) => ({
    DestinationName,
    LocalBindPort,
    LocalBindAddress: local.address,
  });
  await register('api', 9001, { LocalServiceAddress: local.address, LocalServicePort: 9001 });
  await register('web', 9002, { Upstreams: [upstream('api', 9191), upstream('silent', 9192)] });
  await addInstance(local, 'silent', 'v1');
  const call = async () => (await fetch(`http://${local.address}:9191`)).status;
  await until('the mesh works', async () => (await call()) === 200);
  const caller = setInterval(() => call().catch(() => {}), 100);
  t.after(() => clearInterval(caller));

  const page = await tab(t, local, 'dc1/services/web');
  await page.sees(/^\s*[\d.]+ ms$/);
  const [api, silent] = await page.lines('#callees tbody tr');
  assert.match(
    api,
    /^api .* [\d.]+\/min ([\d.]+%|none on arrival) [\d.]+ ms [\d.]+ (ms|sec) Enlarge$/,
  );
  assert.equal(silent, 'silent no calls counted – – – –');
  await page.sees('No caller was found.');
  await page.press('Enlarge');
  assert.match(await page.slider('p99').getAttribute('aria-valuetext'), /\d (ms|sec)$/);

  await local.put('agent/service/deregister/api');
  await page.sees(/Calls from web to api have been failing since .*: no healthy instance/);
  await page.sees(/\d+ (of \d+ )?failed/);
  await assertSound(page);
});

test('of many callers the worst come first, and the others on request', async (t) => {
  await local.register('busy');
  await local.reportCalls(
    'busy',
    range(30).map((n) => `caller-${n}`),
    { requests: 1_234_567 },
  );
  await local.reportCalls('busy', ['intruder'], { denied: 4 });
  const page = await tab(t, local, 'dc1/services/busy', {
    locale: 'zh-CN',
    viewport: { width: 740, height: 600 },
  });
  await page.sees('4 次被拒绝');
  const callers = () => page.lines('#callers td:first-child');
  assert.deepEqual([(await callers())[0], (await callers()).length], ['intruder', 10]);
  await assertSound(page);
  await page.press('显示更多（还有 21 项）');
  await page.sees('caller-9');
  assert.equal((await callers()).length, 31);
  await page.follow('路由');
  assert.equal(await page.evaluate(() => document.activeElement.id), 'routing');
});

test('the picture has routes, splits, redirects and failover in the order of a request', async (t) => {
  await addCanary('cart', [90, 10]);
  const evil = '<img src=x onerror=alert(1)>';
  const Header = [{ Name: 'x-user', Prefix: evil + 'W'.repeat(150) }];
  const Routes = [
    {
      Match: { HTTP: { PathPrefix: '/old', Methods: ['GET'] } },
      Destination: { Service: 'old', NumRetries: 2 },
    },
    { Match: { HTTP: { Header } }, Destination: { ServiceSubset: 'v2' } },
  ];
  const Permissions = [{ Action: 'allow', HTTP: { PathPrefix: '/items' } }];
  for (const entry of [
    { Kind: 'service-resolver', Name: 'new', Failover: { '*': { Datacenters: ['west'] } } },
    { Kind: 'service-resolver', Name: 'old', Redirect: { Service: 'new' } },
    { Kind: 'service-router', Name: 'cart', Routes },
    { Kind: 'service-intentions', Name: 'cart', Sources: [{ Name: evil, Permissions }] },
    { Kind: 'service-intentions', Name: 'new', Sources: [{ Name: 'cart', Action: 'deny' }] },
  ])
    await east.put('config', entry);
  const page = await tab(t, east, 'east/services/cart');
  await page.sees('No route above leads to these subsets');
  await page.settle();
  const [v1, v2] = ['v1', 'v2'].map(
    (it) => `cart / ${it} 1 of 1 healthy Service.Meta.version == ${it}`,
  );
  assert.deepEqual(await page.lines('.routing li:not(li li)'), [
    'if the method is GET and the path starts with /old 2 retries 100% new no instance in the mesh ' +
      'redirected from old new in the datacenter west failover 1',
    `else if header x-user starts with ${Header[0].Prefix} 100% ${v2}`,
    `all other requests 90% ${v1} 10% ${v2}`,
    'cart / v3 no instance in the mesh Service.Meta.version == v3',
  ]);
  assert.deepEqual(await page.lines('.intention-sides tbody tr'), [
    `${evil} HTTP rules allowed path starts with /items`,
    'new denied',
  ]);
  await assertSound(page);
  await page.resize(360);
  await assertSound(page);
});

test('a split is moved by keyboard, previewed, and saved with its other fields', async (t) => {
  const entry = await addCanary('pay', [80, 20, 0]);
  const page = await tab(t, east, 'east/services/pay', { colorScheme: 'dark' });
  await page.sees('no instance in the mesh');
  for (const key of ['End', 'Home', 'ArrowRight', 'ArrowRight'])
    await page.slider('pay / v3').press(key);
  await page.getByLabel('Percentage for pay / v2').fill('33.33');
  assert.deepEqual(await page.weights(), [64.67, 33.33, 2]);
  assert.deepEqual(await page.lines('.portion'), ['80% → 64.67%', '20% → 33.33%', '0% → 2%']);
  await page.keyboard.press('Enter');
  await page.sees('pay / v3 has no healthy instance. Without a failover, 2% of the requests');
  assert.deepEqual(await storedWeights('pay'), [80, 20, 0]);
  await assertSound(page);
  await save(page);
  const { Splits, Meta } = await splitter('pay');
  const expected = entry.Splits.map((split, at) => ({ ...split, Weight: [64.67, 33.33, 2][at] }));
  assert.deepEqual([Splits, Meta], [expected, entry.Meta]);
});

test('a change of somebody else is not overwritten, also in another datacenter', async (t) => {
  const entry = await addCanary('mail', [90, 10]);
  const isCopied = (owner) =>
    until(
      'west has the splitter',
      async () => (await west.get('config/service-splitter/mail')).Meta.owner === owner,
    );
  await isCopied('blue');
  const page = await tab(t, east, 'west/services/mail');
  await page.slider('mail / v2').fill('50');
  await page.sees('No route above leads to these subsets');
  assert.deepEqual(await page.lines('.target b'), ['mail / v1', 'mail / v2', 'mail / v3']);
  assert.equal(await page.getByText('in the datacenter').count(), 0);
  await page.press('Preview the change');
  await east.put('config', { ...entry, Meta: { owner: 'green' } });
  await isCopied('green');
  await save(page, 'Nothing was saved');
  await page.sees('Somebody else changed this split while you edited it.');
  assert.deepEqual(await storedWeights('mail'), [90, 10]);
  await page.press('Continue with my change');
  await page.press('Preview the change');
  await save(page);
  assert.deepEqual(
    [await storedWeights('mail'), (await splitter('mail')).Meta],
    [[50, 50], { owner: 'green' }],
  );
  assert.deepEqual(page.faults, []);
});

test('subsets are enough to start a canary, but it needs the permission', async (t) => {
  await addCanary('feed');
  const rules = ['service "feed"', 'service "mine"', 'node "n1"']
    .map((it) => `${it} { policy = "read" }`)
    .join('\n');
  const reader = await tab(t, east, 'east/services/feed', {
    token: await east.tokenWith('reader', rules),
  });
  await reader.sees('This needs permission service:write.');
  await reader.settle();
  assert(await reader.slider('feed / v2').isDisabled());
  // The token may not read the sidecars, which must not look like a service without any.
  assert.deepEqual(await reader.lines('.routing .state'), []);
  await assertSound(reader);
  await east.register('mine', { node: 'hidden' });
  await reader.visit('east/services/mine');
  await reader.sees('You may read no instance of this service.');

  const page = await tab(t, east, 'east/services/feed');
  await page.slider('feed / v2').fill('5');
  await page.press('Preview the change');
  await save(page);
  assert.deepEqual(await storedWeights('feed'), [95, 5, 0]);

  await until('west has the splitter', () => west.get('config/service-splitter/feed'));
  const viewer = await tab(t, west, 'west/services/feed', { token: ROOT_TOKEN });
  await viewer.sees('95%');
  await viewer.settle();
  assert.equal(await viewer.locator('.canary').count(), 0);
});

test('the sliders never undo a rollback unnoticed', async (t) => {
  const entry = await addCanary('undo', [90, 10]);
  const store = (share) => {
    const Splits = entry.Splits.map((it, at) => ({ ...it, Weight: at ? share : 100 - share }));
    return east.put('config', { ...entry, Splits });
  };
  const page = await tab(t, east, 'east/services/undo');
  const field = page.getByLabel('Percentage for undo / v2');
  for (const text of ['20', '10']) await field.fill(text);
  await store(0);
  await until('the sliders follow', async () => (await page.weights())[1] === 0);
  await field.fill('30');
  await store(5);
  await page.sees('It is now: undo / v1 95% · undo / v2 5%');
  for (const text of ['5', '0', '40']) await field.fill(text);
  await field.press('Enter');
  await assertSound(page);
  assert.equal(await page.locator('dialog').count(), 0);
  await page.press('Discard my change');
  assert.deepEqual(await page.weights(), [95, 5]);
});

test('figures follow the time counted, and claim nothing about an uncounted caller', async (t) => {
  assert.deepEqual([39.024, 0.01, 99.99, 0].map(errorShare), ['39%', '<0.1%', '>99.9%', '0%']);
  const spans = [1, 30, 120].map((seconds) => ({ Since: 1, Now: 1 + seconds }));
  assert.deepEqual([...spans, {}].map(countedMinutes), [1 / 6, 0.5, 2, 1]);
  assert.deepEqual(spans.map(latestMinutes), [1 / 6, 0.5, 1]);
  await addCanary('young', [90, 10]);
  const pair = (Source, Requests, Errors) => {
    const Hour = { Requests, Errors, Denied: 0 };
    return { Source, Destination: 'young', Action: 'allow', ...Hour, Hour };
  };
  const Pairs = [pair('flaky', 41, 16), pair('own', 20, 0), pair('envoy', 19, 0)];
  const Services = { young: { IsCounted: true }, own: { IsCounted: true } };
  const json = { DefaultAction: 'allow', Pairs, Services, Since: 1000, Now: 1035 };
  const page = await tab(t, east, 'east/services');
  await page.route('**/v1/connect/traffic?*', (route) => route.fulfill({ json }));
  await page.navigate('east/services/young');
  await page.slider('young / v2').fill('50');
  await page.sees('16 of 41 failed');
  assert.deepEqual(await page.lines('#callers tbody tr'), [
    'flaky 16 of 41 failed 70/min 39% – –',
    'own 20 calls 34/min 0% – –',
    'envoy 19 calls arrived 33/min none on arrival – –',
  ]);
  const colour = (text) => page.getByText(text).evaluate((it) => getComputedStyle(it).color);
  assert.equal(await colour('39%'), await colour('16 of 41 failed'));
  await page.press('Preview the change');
  await page.sees('about 69/min');
});

test('a route has callers and needs no instance, and its picture ends at a catch-all', async (t) => {
  const Routes = [
    { Destination: { RequestTimeout: '1s' } },
    { Match: { HTTP: { PathExact: '/' } } },
  ];
  for (const name of ['blue', 'green']) await addInstance(local, name, 'v1');
  await local.register('front');
  await local.addSidecar('front', { node: 'n1', upstreams: ['apex'] });
  for (const entry of [
    { Kind: 'service-resolver', Redirect: { Service: 'blue' } },
    { Kind: 'service-splitter', Splits: [{ Weight: 60 }, { Weight: 40, Service: 'green' }] },
    { Kind: 'service-router', Routes },
    { Kind: 'service-intentions', Name: '*', Sources: [{ Name: '*', Action: 'deny' }] },
  ])
    await local.put('config', { Name: 'apex', ...entry });
  t.after(() => local.call('DELETE', 'config/service-intentions/*'));
  const page = await tab(t, local, 'dc1/services/apex');
  for (const text of ['is a route in the mesh', 'redirected from apex', '1 later route is never'])
    await page.sees(text);
  await page.settle();
  assert.deepEqual(await page.lines('.routes > li'), [
    'all requests timeout 1s 60% blue 1 of 1 healthy redirected from apex 40% green 1 of 1 healthy',
  ]);
  const text = await page.innerText('main');
  assert.equal(text.match(/All other calls are denied/g).length, 2);
  assert.doesNotMatch(text, /are allowed|No caller|upstreams|register|Healthy instances/);
  await assertSound(page);
  assert.deepEqual(await page.lines('#via tbody tr'), ['front blue · green']);
  await page.locator('#via').getByRole('link', { name: 'green' }).click();
  await page.locator('#callers').getByText('front').waitFor();
});

test('calls to another datacenter are not those of the local service', async (t) => {
  await addInstance(east, 'db', 'v1');
  await east.put('connect/intentions/exact?source=far&destination=db', { Action: 'allow' });
  const Upstreams = [
    { DestinationName: 'db', Datacenter: 'west', LocalBindPort: 9000 },
    { DestinationName: 'alias', LocalBindPort: 9001 },
  ];
  const Proxy = { DestinationServiceName: 'far', Upstreams };
  const Service = { Kind: 'connect-proxy', Service: 'far-proxy', Port: 21000, Proxy };
  await east.put('catalog/register', { Node: 'n1', SkipNodeUpdate: true, Service });
  const page = await tab(t, east, 'east/services/db');
  await page.sees('No caller was found.');
  await east.put('config', {
    Kind: 'service-resolver',
    Name: 'alias',
    Redirect: { Service: 'db', Datacenter: 'west' },
  });
  await page.navigate('east/services/alias');
  await page.locator('#via').getByText('db in west').waitFor();
  await page.navigate('east/services/far');
  await page.sees('Calls that reach another datacenter are counted there.');
  assert.deepEqual(await page.lines('#callees tbody tr'), ['db in west no calls counted – – – –']);
  await page.follow('db in west');
  await page.waitForURL('**/ui/west/services/db');
});

test('a token is told that sidecars are hidden, and that the list needs node:read', async (t) => {
  await addInstance(east, 'till', 'v1', { sidecar: 'critical' });
  const rules = 'service "till" { policy = "read" }';
  const page = await tab(t, east, 'east/services', {
    token: await east.tokenWith('till', `${rules} node_prefix "" { policy = "read" }`),
  });
  await page.sees('leaves out the sidecars that you may not read');
  await page.follow('till');
  await page.sees('Access control may hide sidecars of this service');
  await page.sees('No sidecar, call or route that this token may read');
  assert.doesNotMatch(await page.innerText('main'), /sidecar_service/);
  await assertSound(page);
  const token = await east.tokenWith('no-nodes', rules);
  await (await tab(t, east, 'east/services', { token })).sees('node:read on the nodes');
});
