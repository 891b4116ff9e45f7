// The plots of the last hour, through a client agent with access control.
import { after, test } from 'node:test';

import { ACL, ROOT_TOKEN, startCluster, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const browser = await launch();
const {
  clients: [client],
} = await startCluster([''], ACL);
await client.register('web', { id: 'web-1' });
await client.register('web', { id: 'web-2' });
after(() => browser.close());

async function tab(t, path, options = {}) {
  const page = await open(browser, client, path, { token: ROOT_TOKEN, ...options });
  t.after(() => page.release());
  page.plot = (name) => page.getByRole('slider', { name });
  page.reads = (name, value) =>
    until(`${name} is ${value}`, async () =>
      value.test(await page.plot(name).getAttribute('aria-valuetext')),
    );
  return page;
}

test('the plot of a service follows its health, and the keyboard goes back in time', async (t) => {
  const page = await tab(t, 'dc1/services/web');
  await page.reads('Healthy instances', /2 \/ 2$/);
  await client.register('web', { id: 'web-2', status: 'critical' });
  await page.reads('Healthy instances', /1 \/ 2$/);
  await page.plot('Healthy instances').press('ArrowLeft');
  await page.sees(/\d · 2 \/ 2$/);
  await assertSound(page);
});

test('the cluster page plots writes, latency, elections and disk', async (t) => {
  const page = await tab(t, 'dc1/cluster', { colorScheme: 'dark' });
  const writer = setInterval(() => client.put('kv/a', `${Date.now()}`).catch(() => {}), 200);
  t.after(() => clearInterval(writer));
  await page.reads('Writes per second', /· [\d.]*[1-9]/);
  await page.reads('Commit latency', /(ms|sec)$/);
  await page.reads('Elections', /· \d+$/);
  await page.plot('Disk used').hover();
  await page.sees(/\d · \d+%$/);
  await page.setViewportSize({ width: 360, height: 800 });
  await assertSound(page);
});

test('a token that may not read all nodes is told why there is no plot', async (t) => {
  const Rules = 'service "web" { policy = "read" } node "n1" { policy = "read" }';
  const { ID } = await client.put('acl/policy', { Name: 'one-node', Rules });
  const { SecretID } = await client.put('acl/token', { Policies: [{ ID }] });
  const page = await tab(t, 'dc1/services/web', { token: SecretID });
  await page.sees('This plot needs permission to read all nodes.');
});
