// Hostile texts, the UI's settings, the pages of load balancers, and scripts that load on demand.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';

import { Agent, newAddress, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const browser = await launch();
after(() => browser.close());

test('texts of users stay text, and break no layout', async (t) => {
  const agent = await (await Agent.start('dev')).ready();
  t.after(() => agent.kill());
  const names = [
    '=<img src=x onerror=alert(1)>"\'</noscript><script>alert(2)</script>',
    'invoice\u202Egnp.exe',
    '..',
    'w'.repeat(3000),
  ];
  const line = '<b>'.repeat(330_000);
  for (const name of names) {
    await agent.register(name, {
      node: name,
      status: 'critical',
      output: line.slice(0, 9) + name + line,
      tags: [name],
    });
    await agent.transact([
      {
        KV: {
          Verb: 'set',
          Key: `${name}/${name}`,
          Value: Buffer.from(name + line.slice(0, 300_000)).toString('base64'),
        },
      },
    ]);
  }
  await agent.put('catalog/register', {
    Node: 'n1',
    Address: '10.0.0.1',
    Service: { ID: 'long', Service: 'x'.repeat(1_000_000) },
  });
  const page = await open(browser, agent, '', { viewport: { width: 390, height: 800 } });
  const assertText = async () => {
    await assertSound(page);
    assert.equal(await page.locator('main :is(img, script)').count(), 0);
    assert(!(await page.locator('main').textContent()).includes('\u202E'));
  };
  await page.sees('⟨U+202E⟩');
  await assertText();
  for (const [list, detail] of [
    ['services', 'not in DNS'],
    ['nodes', 'Sessions'],
    ['kv', 'Download the value'],
  ]) {
    await page.visit(`dc1/${list}`);
    for (const name of names) {
      await page.navigate(`dc1/${list}`);
      await page
        .locator('tbody a')
        .filter({ hasText: name === '..' ? /^\.\./ : name.slice(0, 7) })
        .first()
        .click();
      await page.sees(detail);
      await page.sees('<b><b>');
      await assertText();
    }
  }
  const download = async (button) =>
    (await Promise.all([page.waitForEvent('download'), page.press(button)]))[0];
  assert.match((await download('Download the value')).suggestedFilename(), /^w{80}\.txt$/);
  await page.visit('dc1/services');
  await page.sees('xxxx');
  await assertText();
  assert(
    readFileSync(await (await download('Download CSV')).path(), 'utf8').includes(
      '\r\n"\'=<img src=x onerror=alert(1)>""\'',
    ),
  );
  const plain = await open(browser, agent, '', { javaScriptEnabled: false });
  assert.match(await plain.locator('body').innerText(), /onerror=alert[^]*critical answers/);
  await Promise.all([page, plain].map((it) => it.release()));
});

test('Chinese, links of Consul, dashboards, and the setting that hides writes', async (t) => {
  const hcl =
    'ui_config { read_only = true dashboard_url_templates { service = "https://graphs.example/{{Datacenter}}?s={{ Service.Name }}" } }';
  const agent = await (await Agent.start('dev', { hcl })).ready();
  t.after(() => agent.kill());
  await Promise.all([agent.register('a b'), agent.put('kv/app/a', '1')]);
  const page = await open(
    browser,
    agent,
    'dc1/services/a%20b/instances/n1/a%20b/health-checks?token=secret',
  );
  await page.sees('answers');
  assert(!page.url().includes('secret'));
  assert.equal(
    await page.getByRole('link', { name: 'Open dashboard' }).getAttribute('href'),
    'https://graphs.example/dc1?s=a%20b',
  );
  for (const [path, text] of [
    ['services/a%20b/instances', 'answers'],
    ['nodes/n1/health-checks', 'answers'],
    ['kv/app/', '1 key'],
    ['kv/app/create', '1 key'],
    ['kv/app/a/edit?mode=edit', 'Download the value'],
    ['kv/app/?mode=history', 'From index'],
  ]) {
    await page.visit(`dc1/${path}`);
    await page.sees(text);
    const buttons = await page.locator('main button').allInnerTexts();
    assert.deepEqual(
      buttons.filter((it) =>
        /Maint|Drain|Dereg|Import|Rename|Delete|New|Edit|Review|Undo/.test(it),
      ),
      [],
    );
  }
  await page.press('中文', 'header');
  await until('Chinese', async () => (await page.locator('html').getAttribute('lang')) === 'zh-CN');
  await page.follow('当前');
  await page.sees('一切正常');
  await assertSound(page);
  await page.release();
});

test('the page of load balancers names the built-in one, and only while it runs', async (t) => {
  const [agent, closed] = await Promise.all(
    ['', 'ports { load_balancer = -1 }'].map((hcl) => Agent.start('dev', { hcl })),
  );
  t.after(() => Promise.all([agent.kill(), closed.kill()]));
  const page = await open(browser, await agent.ready(), 'dc1/balancers');
  await page.sees(`curl -H 'Host: web' http://${agent.address}:8580/`);
  await assertSound(page);
  await agent.put('agent/service/register', {
    Name: 'web',
    Port: 8500,
    Meta: { 'load-balanced': 'yes' },
  });
  await page.follow('Show these services');
  await page.sees(/^web$/);
  assert.equal(await page.locator('tbody tr').count(), 1);
  const other = await open(browser, await closed.ready(), 'dc1/balancers');
  await other.sees('This agent runs none.');
  assert.equal(await other.getByText('Built-in').count(), 0);
  await Promise.all([page, other].map((it) => it.release()));
});

test('the routes of a front door show their origins and warnings, and can be searched', async (t) => {
  const hcl = `load_balancer { routes_from_tags = true listen = "${newAddress()}:8080" }`;
  const agent = await (await Agent.start('dev', { hcl })).ready();
  t.after(() => agent.kill());
  const page = await open(browser, agent, 'dc1/balancers');
  t.after(() => page.release());
  await page.follow('routes');
  await page.sees('No service has a routing tag yet');
  const Tags = ['urlprefix-shop.example.org/', 'urlprefix-shop.example.org/admin auth=staff'];
  await agent.put('agent/service/register', { Name: 'shop', Port: 8500, Tags });
  await page.sees('tag "urlprefix-shop.example.org/" of "shop"');
  await page.sees('setting middlewares has no "staff"');
  assert.equal(await page.locator('tbody .critical').count(), 2);
  await assertSound(page);
  await page.getByRole('searchbox', { name: 'Search', exact: true }).fill('nowhere');
  await page.sees('Nothing matches.');
});

test('the script of a rare page is loaded by its first visit', async (t) => {
  const agent = await (await Agent.start('a1')).ready();
  t.after(() => agent.kill());
  const page = await open(browser, agent, 'dc1/nodes');
  t.after(() => page.release());
  await page.sees('a1');
  for (const [section, script, title] of [
    ['acls', 'pages/access.js', 'Access'],
    ['balancers', 'front-door/page.js', 'Load balancers'],
    ['config', 'mesh/config.js', 'Configuration entries'],
    ['datacenters', 'pages/datacenters.js', 'Datacenters'],
    ['kv', 'keys/page.js', 'Keys'],
    ['queries', 'pages/queries.js', 'Prepared queries'],
  ]) {
    await Promise.all([page.waitForRequest(`**/src/${script}`), page.navigate(`dc1/${section}`)]);
    await page.getByRole('heading', { level: 1, name: title }).waitFor();
  }
  assert.deepEqual(page.faults, []);
});

test('a page whose script does not load says so, and the others still work', async (t) => {
  const agent = await (await Agent.start('a1')).ready();
  t.after(() => agent.kill());
  const page = await open(browser, agent, 'dc1/nodes');
  t.after(() => page.release());
  await page.route('**/src/pages/access.js', (route) => route.abort());
  await page.follow('Access');
  await page.sees('This page could not be loaded');
  assert.match(page.faults.pop(), /access\.js/);
  await assertSound(page);
  await page.follow('Nodes');
  await page.sees('a1');
});
