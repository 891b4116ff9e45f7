// Pictures of every page with invented data, in three widths and both themes.
// Usage: npm run pictures -- FOLDER
import { join } from 'node:path';

import { ACL, ROOT_TOKEN, newAddress, range, startCluster } from './agents.js';
import { launch, open } from './browser.js';

const own = newAddress();
const {
  clients: [agent],
} = await startCluster(
  [
    `load_balancer { service = "search" listen = "${own}:8080" } acl { tokens { dns = "${ROOT_TOKEN}" } }`,
  ],
  ACL,
);
for (const [number, [name, count, tags]] of [
  ['payments', 3, ['v9']],
  ['billing', 4, []],
  ['search', 8, ['blue', 'v7']],
  ['api', 12, ['v41']],
  ['web', 12, ['v112']],
  ['mail', 2, []],
  ['postgres', 2, ['primary']],
].entries()) {
  for (const n of range(count)) {
    const [node, address] = [`n${n + number + 10}`, `10.0.4.${n + number + 10}`];
    const [status, output] =
      name === 'payments'
        ? ['critical', `dial tcp ${address}:8080: connection refused`]
        : name === 'billing' && !n
          ? ['warning', 'the disk is 93% full']
          : ['passing', 'HTTP GET /health: 200 OK'];
    await agent.register(name, { node, address, id: `${name}-${n + 1}`, tags, status, output });
  }
}
await agent.put('node/maintenance/n19?enable=true&reason=new+kernel');
await agent.put(
  'kv/app/web/timeouts',
  '# Towards the provider\n[upstream]\nconnect = "500ms"\nread    = "30s"\nretries = 1\n',
);
await agent.put(
  'kv/app/web/features',
  '{\n  "checkout": true,\n  "theme": "dark",\n  "rollout": 0.25\n}\n',
);
await agent.put(
  'kv/app/billing/database',
  'host: postgres.service.consul\nport: 5432\npool:\n  - size: 20\n',
);
await agent.put('kv/locks/migration', '');
await agent.call('POST', 'query', { Name: 'database', Service: { Service: 'postgres' } });

const PAGES = {
  now: '',
  services: 'services',
  service: 'services/billing?open=n11/billing-1',
  nodes: 'nodes',
  node: 'nodes/n19',
  keys: 'kv',
  key: 'kv/app/web/features/edit',
  edit: 'kv/app/web/timeouts/edit?mode=edit',
  history: 'kv/app/?mode=history',
  applied: 'kv/app/?mode=applied',
  queries: 'queries',
  mesh: 'mesh',
  intentions: 'intentions',
  datacenters: 'datacenters',
  balancers: 'balancers',
  cluster: 'cluster',
  access: 'acls/tokens',
};
const browser = await launch();
for (const colorScheme of ['light', 'dark']) {
  const page = await open(browser, agent, '', { token: ROOT_TOKEN, colorScheme });
  for (const [name, path] of Object.entries(PAGES)) {
    await page.visit(`dc1/${path}`);
    await page.sees('Updated');
    await page.waitForLoadState('networkidle');
    for (const width of [1400, 900, 390]) {
      await page.setViewportSize({ width, height: width === 390 ? 844 : 640 });
      await page.screenshot({ path: join(process.argv[2], `${name}-${width}-${colorScheme}.png`) });
    }
  }
}
await browser.close();
