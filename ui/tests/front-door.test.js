// Front doors on two client agents, seen from the UI of a server, with real requests.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { Agent, PROGRAM, folder, newAddress, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const REQUEST_INTERVAL_MS = 200;

for (const args of [
  ['ca', 'create'],
  ['cert', 'create', '-client', '-additional-dnsname=shop.example.org'],
])
  execFileSync(PROGRAM, ['tls', ...args], { cwd: folder });
const certificate = join(folder, 'dc1-client-consul-0');

const [browser, server] = await Promise.all([
  launch(),
  Agent.start('s1', { flags: '-server -bootstrap-expect=1' }),
]);
function startEdge(name, settings) {
  const address = newAddress();
  const hcl = `load_balancer { routes_from_tags = true ${settings(address)} }`;
  const flags = `-retry-join=${server.address}`;
  return Agent.start(name, { flags, address, hcl }).then((agent) => agent.ready());
}
const [plain, secure] = await Promise.all([
  startEdge('edge-1', (address) => `listen = "${address}:8080"`),
  startEdge(
    'edge-2',
    (address) => `listen = "${address}:8443"
      cert_file = "${certificate}.pem" key_file = "${certificate}-key.pem"`,
  ),
]);
after(() => browser.close());

async function tab(t, path, options) {
  const page = await open(browser, server, `dc1/${path}`, options);
  t.after(() => page.release());
  page.row = (text) => page.getByRole('row').filter({ hasText: text });
  return page;
}

const traefikTags = (name, rule) => [
  'traefik.enable=true',
  `traefik.http.routers.${name}.rule=${rule}`,
];

test('a closed route is explained where "Show why" leads, and on its own page', async (t) => {
  const Tags = [
    ...traefikTags('blog', 'Host(`blog.example.org`)'),
    'traefik.http.routers.blog.middlewares=sso@file',
  ];
  await plain.put('agent/service/register', { Name: 'blog', Port: 9001, Tags });
  const page = await tab(t, '');
  await page.locator('[data-id^="balancer-tags"]').getByText('Show why').click();
  const notice = page.locator('.notice.critical');
  await notice.getByText(/The route blog is closed on edge-\d/).waitFor();
  assert.match(await notice.innerText(), /sso/);
  await assertSound(page);

  await notice.getByRole('link', { name: 'blog' }).click();
  await page.sees('The route blog is closed on edge-1, edge-2');
  await page.follow('All routes');
  for (const node of ['edge-1', 'edge-2']) await page.sees(`1 route on ${node}`);
  assert.equal(await page.getByText('add this to the configuration').count(), 0);
  await plain.put('agent/service/deregister/blog');
});

test('a route and its service show the requests that work, and why others fail', async (t) => {
  const application = createServer((_, response) => response.end());
  await once(application.listen(0, plain.address), 'listening');
  const stopApplication = () => application.close().closeAllConnections();
  t.after(stopApplication);
  const Tags = traefikTags('shop', 'Host(`shop.example.org`) || PathPrefix(`/shop`)');
  await plain.put('agent/service/register', {
    Name: 'shop',
    Port: application.address().port,
    Tags,
  });
  const request = () => fetch(`http://${plain.address}:8080/shop`);
  await until('the route works', async () => (await request()).ok);
  const calling = setInterval(() => request().then((it) => it.text(), String), REQUEST_INTERVAL_MS);
  t.after(() => clearInterval(calling));

  const page = await tab(t, 'balancers/routes');
  await page.locator('a[href*=origin]', { hasText: 'shop' }).first().click();
  await page.row(`${plain.address}:8080`).getByText('working').waitFor();
  await page.row(`${secure.address}:8443`).getByText('no requests').waitFor();
  await page.row(`${certificate}.pem`).getByText('valid').waitFor();
  await page.sees('1 of 1 get requests');
  await assertSound(page);

  stopApplication();
  const traffic = page.row(`${plain.address}:8080`);
  await traffic.getByText('failing').waitFor();
  await traffic.getByText('The connection is refused.').waitFor();
  await assertSound(page);

  // The server runs no front door, but its first tab shows those of the others.
  await page.navigate('dc1/balancers');
  await page.getByRole('heading', { name: 'Front doors' }).waitFor();
  await page.row('edge-1').getByText('failing').waitFor();
  await page.row('edge-2').getByText('no requests').waitFor();
  await assertSound(page);

  // The instance has no check, so only the requests tell that it is down.
  await page.navigate('dc1/services/shop');
  await page.sees('Failing on edge-1: requests through a load balancer.');
  await page.row('requests through a load balancer').getByText('failing').waitFor();
  await assertSound(page);
  await page.navigate('dc1/services');
  await page.row('shop').getByText('requests fail').waitFor();
  await page.row('shop').getByText('The connection is refused.').waitFor();
  await assertSound(page);
  await page.navigate('dc1');
  await page.sees('1 with failing requests');
  const chinese = await tab(t, '', { locale: 'zh-CN' });
  await chinese.locator('[data-id^="requests-failing"]').getByText('连接被拒绝').waitFor();
});

test('a front door that does not answer is named, and not taken for absent', async (t) => {
  await Promise.all([plain.kill(), secure.kill()]);
  const page = await tab(t, 'balancers/routes');
  await page.sees('The front doors on edge-1 could not be asked.');
  assert.equal(await page.getByText('add this to the configuration').count(), 0);
});
