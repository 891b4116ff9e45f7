// Three datacenters, of which the last is down, with something on every page. Also a new agent with
// nothing, and the list of all pages and tabs.
import { Agent, ROOT_TOKEN, newAddress, range, startDatacenters, until } from '../agents.js';

export const PLAIN_NAMES = {
  datacenters: ['east', 'west', 'south'],
  service: 'billing',
  caller: 'web',
  node: 'n1',
  folder: 'app',
  identifier: 'deploy',
  text: 'the disk is 93% full',
};

const MARKUP = '<img src=x onerror=alert(1)>"\'';
/** It reverses the text after it. The agent refuses it in a path. */
const REVERSAL = '\u202E';
/** `identifier` is for the names that the agent restricts to letters, digits and dashes. */
export const HOSTILE_NAMES = {
  datacenters: ['europe-west-frankfurt-campus-building-3', 'w'.repeat(40), 'south'],
  service: `${MARKUP}${'W'.repeat(90)}`,
  caller: `checkout${REVERSAL}-${'recommendation-'.repeat(6)}frontend`,
  node: `${MARKUP}${REVERSAL}${'node.'.repeat(20)}example`,
  folder: `${MARKUP}${'W'.repeat(60)}`,
  identifier: 'w'.repeat(64),
  text: `</td><script>alert(2)</script>${MARKUP}${REVERSAL} مرحبا 服务 ${'W'.repeat(120)}`,
};

export async function startSite(names) {
  const balancer = `load_balancer { service = "search" listen = "${newAddress()}:8080" }
    load_balancer { routes_from_tags = true listen = "${newAddress()}:8080" }
    acl { tokens { dns = "${ROOT_TOKEN}" } }`;
  const [agent, , down] = await startDatacenters(names.datacenters, (name) =>
    name === names.datacenters[0] ? balancer : '',
  );
  await down.kill();
  const empty = await Agent.start('dev', { flags: `-dev -datacenter=${names.datacenters[1]}` });
  await addServices(agent, names);
  await Promise.all([addMesh(agent, names), addKeys(agent, names), addAccess(agent, names)]);
  await until('the load balancer has instances', async () =>
    (await agent.get('agent/load-balancers')).some((it) => it.Instances.length),
  );
  return { agent, empty: await empty.ready() };
}

async function addServices(agent, { service, caller, node, identifier, text }) {
  const instances = [
    [service, ['warning', 'passing', 'critical']],
    [caller, ['passing']],
    ['payments', ['critical', 'critical']],
    ['search', ['passing', 'critical']],
  ];
  for (const [name, states] of instances) {
    for (const [n, Status] of states.entries()) {
      const ID = `${name}-${n + 1}`;
      const Output = Status === 'passing' ? 'HTTP GET /health: 200 OK' : text;
      const Meta = { version: `v${1 + (n % 2)}`, [identifier]: text };
      await agent.put('catalog/register', {
        Node: n ? `n${n + 1}` : node,
        Address: n ? `10.0.4.${n}` : '2001:db8:85a3:8d3:1319:8a2e:370:7348',
        NodeMeta: { [identifier]: text },
        Service: { ID, Service: name, Port: 8080, Tags: [Meta.version, identifier], Meta },
        Check: { CheckID: `service:${ID}`, Name: text, ServiceID: ID, Status, Output, Notes: text },
      });
    }
  }
  const Tags = [`urlprefix-${identifier.slice(0, 60)}.example.org/ strip=/${identifier}`];
  await agent.put('catalog/register', {
    Node: node,
    SkipNodeUpdate: true,
    Service: { Service: 'shop', Port: 8080, Tags: [...Tags, `urlprefix-/admin auth=${text}`] },
  });
  await agent.put('session/create', { Name: text, Node: node, NodeChecks: [], TTL: '1h' });
  const Failover = { Datacenters: [identifier] };
  for (const query of [
    { Name: identifier, Service: { Service: service, Tags: ['v1', identifier], Failover } },
    { Name: 'any-', Template: { Type: 'name_prefix_match' }, Service: { Service: caller } },
  ])
    await agent.call('POST', 'query', query);
}

async function addMesh(agent, { service, caller, node, identifier, text }) {
  const subset = identifier.slice(0, 60);
  const Subsets = {
    v1: { Filter: 'Service.Meta.version == v1' },
    [subset]: { Filter: 'Service.Meta.version == v2' },
  };
  const PathPrefix = `/${identifier}`;
  const Splits = [
    { Weight: 90, ServiceSubset: 'v1' },
    { Weight: 10, ServiceSubset: subset },
  ];
  const Routes = [{ Match: { HTTP: { PathPrefix } }, Destination: { Service: 'search' } }];
  const Permissions = [{ Action: 'allow', HTTP: { PathPrefix, Methods: ['GET', 'POST'] } }];
  const Sources = [
    { Name: caller, Permissions, Description: text },
    { Name: 'search', Action: 'deny' },
  ];
  const Failover = { '*': { Service: 'payments' } };
  for (const entry of [
    { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } },
    { Kind: 'service-resolver', Name: service, Subsets, Failover, Meta: { note: text } },
    { Kind: 'service-splitter', Name: service, Splits },
    { Kind: 'service-router', Name: service, Routes },
    { Kind: 'service-intentions', Name: service, Sources },
  ])
    await agent.put('config', entry);
  await agent.addSidecar(caller, { node, id: `${caller}-1`, upstreams: [service] });
  await agent.addSidecar(service, { node, id: `${service}-1`, upstreams: ['payments'] });
  await agent.reportCalls(service, [caller], { requests: 123_456, errors: 12 });
  await agent.reportCalls(service, ['search'], { denied: 40 });
  await agent.reportCalls('payments', [service, caller], { requests: 900, errors: 900 });
}

async function addKeys(agent, { folder, identifier, text }) {
  const path = (name) =>
    `kv/${encodeURIComponent(folder)}/${name}?reason=${encodeURIComponent(text)}`;
  await agent.put(path(`${identifier}/timeouts`), 'connect = "500ms"\nretries = 1\n');
  for (const n of range(2))
    await agent.put(path('features'), JSON.stringify({ note: text, rollout: n }, null, 2));
}

const ANONYMOUS_ID = '00000000-0000-0000-0000-000000000002';

async function addAccess(agent, { identifier: Name, text: Description }) {
  const Rules = `key_prefix "${Name}" {\n  policy = "write"\n}\n`;
  await agent.put('acl/policy', { Name, Description, Rules });
  await agent.put('acl/role', { Name, Description, Policies: [{ Name }] });
  await agent.put('acl/token', { Description, Roles: [{ Name }], ExpirationTTL: '1h' });
  await agent.put(`acl/token/${ANONYMOUS_ID}`, { Description, Policies: [{ Name }] });
  const Config = { JWKSURL: `${agent.url}/${Name}`, ClaimMappings: { team: 'team' } };
  await agent.put('acl/auth-method', { Name, Description, Type: 'jwt', Config });
  await agent.put('acl/binding-rule', {
    AuthMethod: Name,
    Description,
    Selector: `value.team == "${Name}"`,
    BindType: 'role',
    BindName: Name,
  });
}

/** Each has a `path` below the datacenter, and `shows`, a selector of its data in any language.
 * With `opens`, the page first gets a click on that element, and then the keys in `presses`. A `menu`
 * covers buttons on purpose, so only it must be accessible. */
export function visitsOf({ service, caller, node, folder, identifier }) {
  const address = (path, params) => `${path}?${new URLSearchParams(params)}`;
  const keys = (mode) => address('kv/', { prefix: `${folder}/`, mode });
  const key = (mode) => address('kv/', { key: `${folder}/features`, mode });
  const entry = { kind: 'service-resolver', name: service };
  const ROWS = 'main tbody tr';
  return {
    now: { path: '', shows: '.problems li' },
    switcher: {
      path: 'overview',
      opens: 'header summary',
      shows: '.switcher a',
      menu: '.switcher',
    },
    search: {
      path: 'nodes',
      opens: '.finder input',
      presses: ['e'],
      shows: '[role=option]',
      menu: '.finder',
    },
    services: { path: 'services', shows: ROWS },
    service: {
      path: address('services/', { name: service, open: `${node}/${service}-1` }),
      shows: '.canary',
    },
    split: {
      path: address('services/', { name: service }),
      opens: '.canary [type=range]',
      presses: ['Enter'],
      shows: 'dialog td',
    },
    nodes: { path: 'nodes', shows: ROWS },
    node: { path: address('nodes/', { name: node }), shows: ROWS },
    keys: { path: keys(''), shows: ROWS },
    key: { path: key(''), shows: '.code' },
    'key-delete': { path: key(''), opens: 'main button.danger', shows: 'dialog button' },
    'key-edit': { path: key('edit'), shows: 'textarea' },
    'key-review': { path: key('edit'), opens: 'main button.main', shows: 'label.choice' },
    'key-new': { path: 'kv/create', shows: 'textarea' },
    history: { path: 'kv/?mode=history', shows: '.sides' },
    applied: { path: 'kv/?mode=applied', shows: 'main h2' },
    queries: { path: 'queries', shows: 'td .state' },
    mesh: { path: 'mesh', shows: '.graph .box' },
    'mesh-focus': { path: address('mesh', { focus: service }), shows: '.graph .box' },
    intentions: { path: 'intentions', shows: ROWS },
    'http-rules': {
      path: address('intentions', { source: caller, destination: service }),
      shows: 'main form select',
    },
    entries: { path: 'config', shows: ROWS },
    entry: { path: address('config', entry), shows: '.code' },
    'entry-edit': { path: address('config', { ...entry, mode: 'edit' }), shows: 'textarea' },
    'entry-new': { path: 'config?mode=new', shows: 'main form' },
    balancers: { path: 'balancers', shows: ROWS },
    routes: { path: 'balancers/routes', shows: ROWS },
    route: { path: 'balancers/routes', opens: 'td a[href*=origin]', shows: '.definition' },
    cluster: { path: 'cluster', shows: ROWS },
    datacenters: { path: 'datacenters', opens: 'td button', shows: '.links td' },
    tokens: { path: 'acls/tokens', shows: ROWS },
    token: { path: `acls/tokens/${ANONYMOUS_ID}`, shows: 'main dl' },
    'token-new': { path: 'acls/tokens/create', shows: 'fieldset' },
    policies: { path: 'acls/policies', shows: ROWS },
    'policy-new': { path: 'acls/policies/create', shows: 'textarea' },
    roles: { path: 'acls/roles', shows: ROWS },
    methods: { path: 'acls/auth-methods', shows: ROWS },
    method: { path: `acls/auth-methods/${identifier}`, shows: ROWS },
    who: { path: `acls/who?of=${identifier}`, shows: ROWS },
    login: { path: 'login', shows: 'main form' },
  };
}

/** The pages that have nothing to list on a new agent. */
export const EMPTY_VISITS = Object.fromEntries(
  ['kv', 'queries', 'mesh', 'intentions', 'config', 'balancers', 'acls', 'services/new'].map(
    (path) => [`empty-${path.split('/')[0]}`, { path, shows: 'main :is(.empty, .copy, .notice)' }],
  ),
);

/** Goes to a page as a link would, and waits until it is complete. */
export async function show(page, datacenter, { path, opens, presses = [], shows }) {
  await page.keyboard.press('Escape');
  await page.navigate(`${datacenter}/${path}`);
  if (opens) await page.locator(opens).first().click();
  for (const key of presses) await page.keyboard.press(key);
  await page.locator(shows).first().waitFor();
  await page.settle();
}
