// What the pages claim about calls, by which proxies report them, and where a failing sidecar shows.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { Agent, range } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const [browser, agent] = await Promise.all([
  launch(),
  Agent.start('dev').then((started) => started.ready()),
]);
after(() => browser.close());

async function tab(t, path) {
  const page = await open(browser, agent, `dc1/${path}`, { token: agent.token });
  t.after(() => page.release());
  return page;
}

const linesOf = async (page, selector) =>
  (await page.locator(selector).allInnerTexts()).map((text) => text.replace(/\s+/g, ' ').trim());

async function register(Service, Status = 'passing') {
  const ServiceID = Service.ID ?? Service.Service;
  const Check = { CheckID: ServiceID, Name: 'answers', ServiceID, Status };
  await agent.put('catalog/register', { Node: 'n1', Address: '10.0.0.1', Service, Check });
}

const sidecarOf = (name, id, Upstreams = []) => ({
  Kind: 'connect-proxy',
  ID: `${id}-proxy`,
  Service: `${name}-proxy`,
  Port: 21000,
  Proxy: { DestinationServiceName: name, DestinationServiceID: id, Upstreams },
});

test('calls work only if all proxies at both ends report', async (t) => {
  await register({ Service: 'db' });
  await register(sidecarOf('db', 'db'));
  const service = (Reporting) => ({ Status: 'passing', Kind: '', IsCounted: true, Reporting });
  const pair = (Source, Destination, Requests) => {
    return { Source, Destination, Requests, Errors: 0, Denied: 0, Action: 'allow', Intention: '' };
  };
  const json = {
    DefaultAction: 'allow',
    Pairs: [pair('web', 'db', 9), pair('mixed', 'db', 8), pair('db', 'mixed', 7)],
    Services: { web: service('all'), db: service('all'), mixed: service('some') },
  };
  const page = await tab(t, 'services');
  await page.route('**/v1/connect/traffic*', (route) => route.fulfill({ json }));
  await page.navigate('dc1/services/db');
  await page.sees('8 calls arrived');
  assert.deepEqual(await linesOf(page, '.call-table td.latest'), [
    '9 calls',
    '8 calls arrived',
    '7 calls arrived',
  ]);
  await page.navigate('dc1/mesh');
  await page.sees('calls arrive');
  const conditions = (await linesOf(page, 'tbody tr')).map(
    (row) => row.match(/working|calls arrive/)[0],
  );
  assert.deepEqual(conditions.sort(), ['calls arrive', 'calls arrive', 'working']);
});

test('a caller that is redirected to another datacenter is listed', async (t) => {
  await register(sidecarOf('far', 'far', [{ DestinationName: 'alias', LocalBindPort: 9000 }]));
  const Redirect = { Service: 'db', Datacenter: 'west' };
  await agent.put('config', { Kind: 'service-resolver', Name: 'alias', Redirect });
  const page = await tab(t, 'services/alias');
  const target = page.locator('#via').getByRole('link', { name: 'db in west' });
  assert.match(await target.getAttribute('href'), /\/west\/services\/db$/);
  assert.deepEqual(await linesOf(page, '#via tbody tr'), ['far db in west']);
  const editor = page.getByRole('link', { name: 'service-resolver' }).first();
  assert.match(await editor.getAttribute('href'), /\/config\?kind=service-resolver&name=alias$/);
  await assertSound(page);
});

test('of many instances, the one with a failing sidecar comes first', async (t) => {
  const ids = range(60).map((n) => `shop-${100 + n}`);
  await Promise.all(ids.map((ID) => register({ Service: 'shop', ID })));
  await register(sidecarOf('shop', 'shop-159'), 'critical');
  const page = await tab(t, 'services/shop');
  await page.sees('1 to 50 of 60');
  const [first] = await linesOf(page, '.instance-list > li');
  assert.match(first, /^critical shop-159 .*Its sidecar .* is critical/);
});
