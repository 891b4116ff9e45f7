// Logging in, refusals, and the rows that a token may not see.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, request } from 'node:http';
import { after, test } from 'node:test';

import Provider from 'oidc-provider';

import { ACL, Agent, ROOT_TOKEN, newAddress, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const browser = await launch();
const agent = await (await Agent.start('dev', { hcl: ACL })).ready();
const secret = await agent.tokenWith(
  'team',
  `key_prefix "team/" { policy = "read" }
  service "web" { policy = "read" } node "n1" { policy = "read" }`,
);
await Promise.all([
  agent.put('kv/team/a', 'needle'),
  agent.put('kv/other/a', 'needle'),
  agent.register('web'),
  agent.register('web', { node: 'n2', status: 'critical' }),
  agent.register('vault'),
]);
after(() => browser.close());

test('lists search and count only what the token may read', async () => {
  const totals = (token) =>
    Promise.all(
      [
        'services',
        'services?status=failing',
        'instances?search=web',
        'nodes',
        'checks?service=web',
        'keys?search=needle',
        'folder',
      ].map(async (list) => (await agent.get(`list/${list}`, token)).Total),
    );
  assert.deepEqual(await totals(ROOT_TOKEN), [3, 1, 2, 3, 2, 2, 2]);
  assert.deepEqual(await totals(secret), [1, 0, 1, 1, 1, 1, 1]);
  assert.deepEqual(await totals(''), [0, 0, 0, 0, 0, 0, 0]);
  assert.equal((await agent.get('list/nodes', secret)).Rows[0].Instances, 1);
  const mixed = await agent.tokenWith(
    'mixed',
    'node_prefix "" { policy = "read" } service "web" { policy = "read" } service "Mail" { policy = "read" } service "db" { policy = "read" }',
  );
  await Promise.all([agent.register('Mail'), agent.register('DB', { status: 'critical' })]);
  assert.deepEqual(
    (await agent.get('list/services', mixed)).Rows.map((row) => row.Name),
    ['web', 'Mail'],
  );
  await Promise.all(
    ['Mail', 'DB'].map((ServiceID) => agent.put('catalog/deregister', { Node: 'n1', ServiceID })),
  );
  await agent.get('list/keys?cached');
  assert.equal((await agent.get('list/keys?cached', secret)).Total, 1);
});

test('a token stays in the tab, and a refusal names the missing right', async () => {
  const rules = (policy) => `key_prefix "team/" { policy = "${policy}" }`;
  const secret = await agent.tokenWith('demoted', rules('write'));
  const page = await open(browser, agent, 'dc1/kv/team/');
  await page.getByLabel('Token secret').fill(` ${secret} `);
  await page.keyboard.press('Enter');
  await page.follow('a');
  await page.press('Edit');
  await page.getByLabel('Value').fill('thread');
  await page.press('Review');
  await assertSound(page);
  const policy = await agent.get('acl/policy/name/demoted');
  await agent.put(`acl/policy/${policy.ID}`, { ...policy, Rules: rules('read') });
  await page.press('Save');
  await page.sees('lacks permission \'key:write\' on "team/a"');
  await page.sees(/PUT \/v1\/kv\/team\/a.* → 403/);
  assert.deepEqual(
    await page.evaluate(() => [sessionStorage.token, document.cookie, localStorage.length]),
    [secret, '', 0],
  );
  await page.follow('Now');
  await page.sees('Not everything could be checked');
  await page.follow('Cluster');
  await page.sees('operator:read');
  await page.press('Log out', 'header');
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  await page.release();
});

test('a list that hides keys or queries names the missing right', async () => {
  await agent.put('kv/vault/a', '1');
  await agent.call('POST', 'query', { Name: 'hidden', Service: { Service: 'web' } });
  const page = await open(browser, agent, 'dc1/kv/', { token: secret });
  await page.sees('team/a');
  await page.sees('leaves out the keys for which you lack key:read');
  for (const [path, right] of [
    ['kv/vault/', 'key:read'],
    ['queries', 'query:read'],
  ]) {
    await page.visit(`dc1/${path}`);
    await page.sees(`This needs permission ${right}.`);
    assert.equal(await page.getByText(/^\s*No .* yet/).count(), 0);
    await assertSound(page);
  }
  await page.release();
});

test('a new policy, role and token show in "who may write this key"', async () => {
  const page = await open(browser, agent, 'dc1/acls/policies/create', { token: ROOT_TOKEN });
  await page.getByLabel('Name', { exact: true }).fill('writer');
  await page.getByLabel('Rules').fill('key_prefix "team/" { policy = "read" }');
  await page.press('Save');
  await page.press('Edit');
  await page.getByLabel('Rules').fill('key_prefix "team/" { policy = "write" }');
  await assertSound(page);
  await page.press('Save');
  await page.getByRole('button', { name: 'Edit' }).waitFor();
  for (const [list, field, name, choice] of [
    ['roles', 'Name', 'deployers', 'writer'],
    ['tokens', 'Description', 'pipeline', 'deployers'],
  ]) {
    await page.visit(`dc1/acls/${list}/create`);
    await page.getByLabel(field, { exact: true }).fill(name);
    await page.getByLabel(choice).check();
    await page.press('Save');
    await page.sees(/Saved|secret of the new token/);
  }
  await page.visit('dc1/kv/team/a/edit');
  await page.follow('Who may write this key?');
  await page.follow('pipeline');
  await page.press('Edit');
  await page.getByLabel('Description').fill('renamed');
  await page.press('Save');
  await page.press('Delete');
  await page.press('Delete', 'dialog');
  await page.sees('permissions from');
  assert(
    !(await agent.get('acl/tokens')).some((token) =>
      ['pipeline', 'renamed'].includes(token.Description),
    ),
  );
});

test('the list of tokens is searched by accessor, and without secrets', async () => {
  const { AccessorID } = await agent.get('acl/token/self', secret);
  const page = await open(browser, agent, 'dc1/acls/tokens', { token: ROOT_TOKEN });
  const rows = page.locator('main tbody tr').filter({ hasText: /-.{4}-.{4}-/ });
  const total = (await agent.get('acl/tokens')).length;
  for (const [search, count] of [
    [AccessorID.toUpperCase(), 1],
    ['', total],
    [secret, 0],
  ]) {
    await page.locator('main').getByLabel('Search').fill(search);
    await until(`${count} tokens are listed`, async () => (await rows.count()) === count);
  }
  await page.release();
});

test('the search box finds a token by its accessor, without listing all tokens', async () => {
  const { AccessorID } = await agent.get('acl/token/self', secret);
  // The page of the tokens would refresh its own list.
  const page = await open(browser, agent, 'dc1/acls/policies', { token: ROOT_TOKEN });
  await page.getByRole('link', { name: 'global-management' }).waitFor();
  const paths = [];
  page.on('request', (sent) => paths.push(new URL(sent.url()).pathname));
  const box = page.getByRole('combobox', { name: /Search/ });
  await box.fill(AccessorID);
  await page.getByRole('option').filter({ hasText: AccessorID }).waitFor();
  assert(paths.includes(`/v1/acl/token/${AccessorID}`), paths.join());
  assert(!paths.includes('/v1/acl/tokens'), paths.join());
  await box.fill('00000000-0000-0000-0000-00000000abcd');
  await page.getByText('Nothing matches.').waitFor();
  await page.release();
});

/** A real OpenID provider, at which Ada logs in without a form. Only userinfo has her groups. */
async function startProvider(client) {
  const address = newAddress();
  const provider = new Provider(`http://${address}:9000`, {
    clients: [client],
    clientAuthMethods: [client.token_endpoint_auth_method],
    claims: { groups: ['groups'] },
    features: { devInteractions: { enabled: false } },
    pkce: { required: () => true },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: ['staff'] }) }),
  });
  const serve = provider.callback();
  const server = createServer(async (asked, answer) => {
    if (!asked.url.startsWith('/interaction/')) return serve(asked, answer);
    const grant = new provider.Grant({ accountId: 'ada', clientId: client.client_id });
    grant.addOIDCScope('openid groups');
    await provider.interactionFinished(asked, answer, {
      login: { accountId: 'ada' },
      consent: { grantId: await grant.save() },
    });
  });
  await once(server.listen(9000, address).unref(), 'listening');
  return provider.issuer;
}

for (const way of ['client_secret_basic', 'client_secret_post'])
  test(`single sign-on with ${way} returns to the page, and leaves no code in the address`, async () => {
    const client = {
      client_id: 'tribune',
      client_secret: 'pass word+/%',
      redirect_uris: [`${agent.url}/ui/oidc/callback`],
      token_endpoint_auth_method: way,
    };
    await agent.put('acl/auth-method', {
      Name: 'sso',
      Type: 'oidc',
      DisplayName: 'Our company',
      Config: {
        OIDCDiscoveryURL: await startProvider(client),
        OIDCClientID: client.client_id,
        OIDCClientSecret: client.client_secret,
        OIDCScopes: ['groups'],
        ListClaimMappings: { groups: 'groups' },
        AllowedRedirectURIs: client.redirect_uris,
      },
    });
    await agent.put('acl/binding-rule', {
      AuthMethod: 'sso',
      Selector: 'staff in list.groups',
      BindType: 'policy',
      BindName: 'team',
    });
    assert.deepEqual(await agent.get('acl/oidc/methods', ''), [
      { Name: 'sso', DisplayName: 'Our company' },
    ]);
    const page = await open(browser, agent, 'dc1/kv/team/');
    await page.press('Log in with Our company');
    await page.press('Show values');
    await page.sees('needle');
    assert.equal(page.url(), `${agent.url}/ui/dc1/kv/team/`);
    const token = await page.evaluate(() => sessionStorage.token);
    await page.locator('.account .name').getByText(/./).waitFor();
    // The provider's logout page would load a font from the internet.
    await page.route(/session\/end/, (route) => route.fulfill({ body: '' }));
    await Promise.all([page.waitForResponse(/acl\/logout/), page.press('Log out', 'header')]);
    await assert.rejects(agent.get('acl/token/self', token), /403/);
    await page.release();
  });

test('an auth method shows its rules but no secret, and an author its description', async () => {
  const page = await open(browser, agent, 'dc1/acls/auth-methods', { token: ROOT_TOKEN });
  await page.follow('sso');
  await page.sees('staff in list.groups');
  await page.sees('policy team');
  assert.match(await page.locator('main').innerText(), /"OIDCClientSecret": "hidden"/);
  await assertSound(page);
  const { SecretID } = await agent.put('acl/token', {
    Description: 'Deploy <b>job</b>',
    Policies: [{ Name: 'global-management' }],
  });
  await agent.call('PUT', 'kv/deployed', '1', SecretID);
  await page.visit('dc1/kv/deployed/edit?mode=history');
  await page.sees('Deploy <b>job</b>');
  await page.release();
});

test('tokens show their variables and dates, under the path of a proxy', async (context) => {
  const proxy = createServer((asked, answer) => {
    if (!asked.url.startsWith('/tools/')) return answer.writeHead(404).end();
    const options = {
      method: asked.method,
      headers: { ...asked.headers, 'x-forwarded-prefix': '/tools' },
    };
    const sent = request(agent.url + asked.url.slice('/tools'.length), options, (got) =>
      got.pipe(answer.writeHead(got.statusCode, got.headers)),
    );
    asked.pipe(sent).on('error', () => answer.destroy());
    answer.on('close', () => sent.destroy());
  }).listen(0, '127.0.0.1');
  context.after(() => proxy.close().closeAllConnections());
  await once(proxy, 'listening');
  const url = `http://127.0.0.1:${proxy.address().port}/tools`;
  await agent.put('acl/token', {
    Description: 'till',
    TemplatedPolicies: [
      { TemplateName: 'builtin/service', TemplateVariables: { Name: 'checkout' } },
    ],
  });
  const page = await open(browser, { url }, 'dc1/acls/tokens', { token: ROOT_TOKEN });
  await page.sees('builtin/service checkout');
  await page.follow('till');
  await page.locator('dt', { hasText: 'created' }).waitFor();
  assert.deepEqual(page.faults, []);
  await page.release();
  assert.equal((await fetch(`${url}/ui/`, { method: 'HEAD' })).status, 200);
  const foreign = await fetch(`${agent.url}/ui/`, {
    headers: { 'x-forwarded-prefix': '//elsewhere' },
  });
  assert.doesNotMatch(await foreign.text(), /elsewhere/);
});
