// Every page, with few and many rows, with and without access control.
import { after, test } from 'node:test';

import { ACL, Agent, newAddress } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const browser = await launch();
after(() => browser.close());

/** Each path with a text that appears once its data is there. */
function pages(count, hasAcl) {
  const services = count ? /^service-\d+$/ : 'consul';
  return [
    ['', count > 100 ? '100 things need you' : 'All is well'],
    ['dc1/services', services],
    ['dc1/services/service-0', count ? 'in health reads' : 'No instance is registered'],
    ['dc1/nodes', count ? '10.1.0.0' : 'not failing 1'],
    [count ? 'dc1/nodes/node-0' : 'dc1/nodes/dev', services],
    ['dc1/kv', count ? 'app/team-0/key-0' : '0 keys'],
    ...(count
      ? [
          ['dc1/kv/app/team-0/key-0/edit', '"n0n"'],
          ['dc1/kv/app/team-0/key-0/edit?mode=edit', 'Review'],
          ['dc1/kv/app/team-0/key-0/edit?mode=history', 'Undo the last change'],
          ['dc1/kv/?mode=history', 'From index'],
          ['dc1/kv/app/?mode=applied', 'No node applies this'],
        ]
      : []),
    ['dc1/balancers', count ? 'of 1 get requests' : 'of 0 get requests'],
    ['dc1/kv/create', 'Review'],
    ['dc1/cluster', 'has led since'],
    ...(hasAcl
      ? [
          ['dc1/acls/tokens', 'global-management'],
          ['dc1/acls/policies', 'builtin/global-read-only'],
          ['dc1/acls/roles', 'No roles yet.'],
          ['dc1/acls/policies/00000000-0000-0000-0000-000000000001', 'key_prefix'],
          ['dc1/acls/tokens/create', 'global-management'],
          ['dc1/acls/who?of=app/a', /global-management/],
          ['dc1/login', 'Token secret'],
        ]
      : [['dc1/acls', 'Access control is off']]),
  ];
}

for (const hasAcl of [false, true]) {
  test(`every page with 0, 1 and 10,000 services, ${hasAcl ? 'with' : 'without'} access control`, async (t) => {
    const address = newAddress();
    const hcl = `load_balancer { service = "service-0" listen = "${address}:8080" allow_on_server = true }
      ${hasAcl ? ACL.replace('agent =', 'dns = "6f1c3b52-0d7e-4a49-9c55-2b8e7d10a3f4" agent =') : ''}`;
    const agent = await (await Agent.start('dev', { hcl, address })).ready();
    t.after(() => agent.kill());
    for (const [services, keys] of [
      [0, 0],
      [1, 1],
      [10_000, 100_000],
    ]) {
      await Promise.all([agent.addServices(services), agent.addKeys(keys)]);
      const colorScheme = (services === 1) === hasAcl ? 'light' : 'dark';
      const viewport = { width: { 0: 900, 1: 390 }[services] ?? 1400, height: 900 };
      const page = await open(browser, agent, '', { token: agent.token, colorScheme, viewport });
      for (const [path, text] of pages(services, hasAcl)) {
        await (services === 1 ? page.visit(path) : page.navigate(path));
        await page.sees(text);
        await assertSound(page);
      }
      await page.release();
    }
    const anonymous = await open(browser, agent);
    for (const path of hasAcl
      ? ['', 'dc1/services', 'dc1/nodes', 'dc1/kv', 'dc1/balancers', 'dc1/cluster', 'dc1/acls']
      : []) {
      await anonymous.visit(path);
      // The tab remembers this choice, so only the first page asks.
      if (!path) await anonymous.press('Continue without a token');
      await anonymous.sees('Log in to see more');
      await assertSound(anonymous);
    }
    await anonymous.release();
  });
}
