// Three servers and two client agents with access control: other nodes, and failures.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, test } from 'node:test';

import { ACL, ROOT_TOKEN, newAddress, range, startCluster, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const browser = await launch();
const own = newAddress();
const {
  servers,
  clients: [c1, c2, guarded],
} = await startCluster(
  [
    `load_balancer { service = "web" listen = "${own}:8080" } acl { tokens { dns = "${ROOT_TOKEN}" } }`,
    '',
    'http_config { allow_write_http_from = ["127.0.0.0/8"] }',
  ],
  ACL,
);
const backends = await Promise.all(
  ['web-1', 'web-2'].map(async (id, n) => {
    const backend = createServer((_, answer) => answer.end(id))
      .listen(9001 + n, own)
      .unref();
    await once(backend, 'listening');
    // Without a check, only the load balancer notices when web-2 fails.
    const Check = n ? undefined : { TCP: `${own}:9001`, Interval: '1s', Status: 'passing' };
    await c2.put('agent/service/register', {
      ID: id,
      Name: 'web',
      Address: own,
      Port: 9001 + n,
      Check,
    });
    return backend;
  }),
);
after(() => browser.close());

const answers = async () =>
  new Set(await Promise.all(range(12).map(async () => (await fetch(`http://${own}:8080`)).text())));

async function tab(t, path) {
  const page = await open(browser, c1, path, { token: ROOT_TOKEN });
  t.after(() => page.release());
  return page;
}

test('the times of a check of another agent outlast an error, and then go on', async (t) => {
  const page = await tab(t, 'dc1/services/web?node=c2&id=web-1');
  const times = page.getByText(/last run .* next run /).first();
  const firstTimes = await times.innerText();
  const outage = (route) => route.fulfill({ status: 500, body: 'c2 is away' });
  await page.route(/node\/runs/, outage, { times: 1 });
  await page.press('Refresh');
  await page.sees('c2 is away');
  assert(await times.isVisible());
  await page.getByText('c2 is away').waitFor({ state: 'detached' });
  await times.filter({ hasNotText: firstTimes }).waitFor();
});

test('an instance of another agent is drained, maintained and deregistered', async (t) => {
  await until('both get requests', async () => (await answers()).size === 2);
  const page = await tab(t, 'dc1/services/web?node=c2&id=web-1');
  const times = page.getByText(/last run .* next run /).first();
  const firstTimes = await times.innerText();
  const act = async (button, confirmation, result) => {
    await page.press(button);
    await page.press(confirmation, 'dialog');
    await page.locator('dialog').waitFor({ state: 'detached' });
    await page.sees(result);
  };
  await act('Drain', 'Drain', 'not in the load balancer');
  await page.sees(/^\s*in DNS$/);
  await until('only web-2 gets requests', async () => [...(await answers())].join() === 'web-2');
  await assertSound(page);
  await act('End drain', 'End drain', /^\s*in the load balancer$/);
  await times.filter({ hasNotText: firstTimes }).waitFor();
  await act('Maintenance', 'Start maintenance', 'It is in maintenance.');
  assert((await c2.get('agent/checks'))['_service_maintenance:web-1']);
  await act('Deregister', 'Deregister', '1 of 1 instances pass');
  assert.deepEqual(Object.keys(await c2.get('agent/services')), ['web-2']);
});

test('another agent obeys only a token with the right, and keeps its own guards', async () => {
  const reader = await c1.tokenWith(
    'reader',
    'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }',
  );
  for (const [path, right] of [
    ['maintenance/c2?enable=true', 'node:write'],
    ['deregister/c2?service-id=web-2', 'service:write'],
  ]) {
    const answer = await c1.send('PUT', `node/${path}`, undefined, reader);
    assert.deepEqual([answer.status, (await answer.text()).includes(right)], [403, true]);
  }
  await assert.rejects(
    c1.put(`node/maintenance/${guarded.name}?enable=true`),
    /403.*allow_write_http_from/,
  );
  await c1.put('node/maintenance/c2?enable=true&reason=kernel');
  assert.equal((await c2.get('agent/checks'))._node_maintenance.Notes, 'kernel');
  assert.equal((await c1.get('list/nodes?node=c2&consistent')).Rows[0].Problem.Output, 'kernel');
  await servers[0].put('node/maintenance/c2?enable=false');
  assert.equal((await c2.get('agent/checks'))._node_maintenance, undefined);
});

test('maintenance takes effect although the token of the instance has ended', async () => {
  const token = await c2.tokenWith('job', 'service "job" { policy = "write" }');
  await c2.call('PUT', 'agent/service/register', { Name: 'job' }, token);
  await c2.call('DELETE', `acl/token/${(await c2.get('acl/token/self', token)).AccessorID}`);
  assert.equal((await c1.get('health/service/job?passing')).length, 1);
  await c1.put('node/maintenance/c2?service-id=job&enable=true');
  assert.deepEqual(await c1.get('health/service/job?passing'), []);
});

test('the load balancer says why an instance gets no requests, since when, and until when', async (t) => {
  const page = await tab(t, 'dc1/balancers');
  await page.sees('1 of 1 get requests');
  backends[1].close().closeAllConnections();
  await until('the failure is shown', async () => {
    await answers();
    return /failed, and gets requests again in \d+ s: .*since \d/.test(
      await page.locator('main').innerText(),
    );
  });
  const other = await open(browser, servers[0], 'dc1/balancers?node=c1', { token: ROOT_TOKEN });
  await other.sees('web-2');
  await other.release();
});

test('the page says why the leader changed', async (t) => {
  const page = await tab(t, 'dc1/cluster');
  await page.sees('1 server can safely fail.');
  await page.sees('Tribune v0.');
  await c1.call('POST', 'operator/raft/transfer-leader');
  await page.sees('handed over because an operator asked for it.');
});

test('the page outlasts its agent, the server of that agent, and the leader', async (t) => {
  const page = await tab(t, 'dc1/services');
  await page.sees('web');
  await c1.kill();
  await page.sees('The agent does not answer.');
  await page
    .locator('.freshness .warning')
    .getByText(/Updated \d+ seconds ago/)
    .waitFor();
  await page.sees('web');
  await c1.restart();
  await c2.register('after-restart');
  await page.sees('after-restart');

  const { Server } = await (await page.waitForResponse(/status\/connection/)).json();
  const lost = servers.find((it) => Server.startsWith(`${it.address}:`));
  await lost.kill();
  await page.sees(`switched from ${Server} to`);
  await until('a write', () => c2.register('after-failover'));
  await page.sees('after-failover');
  await page.follow('Now');
  await page.sees(`The server ${lost.name} is not healthy.`);

  await servers.find((it) => it !== lost).kill();
  await page.sees('This agent knows no leader.');
  await page.follow('Services');
  await page.sees('after-failover');

  await servers.findLast((it) => it !== lost).kill();
  const known = page.locator('.known tr', { hasText: /web.*1 of 1.*(seconds|minutes) ago/ });
  await known.waitFor();
  // The page also opens without any server.
  await page.reload();
  await known.waitFor();
});
