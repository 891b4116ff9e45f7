// How long each page takes from its address to its content, in a large datacenter with access
// control. Set TRIBUNE to a release build. SERVICES and PAIRS change the size.
import { setTimeout as sleep } from 'node:timers/promises';

import { ACL, Agent, ROOT_TOKEN, newAddress, range } from '../agents.js';
import { launch, open } from '../browser.js';

const SERVICES = Number(process.env.SERVICES ?? 10_000);
const PAIRS = Number(process.env.PAIRS ?? 1000);
const ROUNDS = Number(process.env.ROUNDS ?? 5);
const GOAL_MS = 1000;
/** Each caller has this many upstreams. One of them is the same for all. */
const UPSTREAMS = 4;
const REPORT_MS = 10_000;

const ROWS = 'main tbody tr';
/** A page has its content once it has an element for each of its selectors. */
const PAGES = {
  '': ['.problems li'],
  services: [ROWS],
  'services/service-0': ['main .state', ROWS],
  nodes: [ROWS],
  'nodes/node-0': [ROWS],
  kv: [ROWS, '.tree li'],
  'kv/?mode=history': [ROWS],
  queries: ['td .state'],
  mesh: [ROWS],
  'mesh?focus=service-0': ['.graph .box'],
  intentions: [ROWS],
  config: [ROWS],
  balancers: [ROWS],
  cluster: [ROWS],
  datacenters: [ROWS],
  'acls/tokens': [ROWS],
};

/** The callers of each destination. The services from number 1 on call others. */
function callersByDestination() {
  const callers = new Map();
  for (const pair of range(PAIRS)) {
    const [source, place] = [1 + Math.floor(pair / UPSTREAMS), pair % UPSTREAMS];
    const destination = place && (source * 2 + place) % SERVICES;
    callers.set(destination, [...(callers.get(destination) ?? []), source]);
  }
  return [...callers].map(([destination, sources]) => ({ destination, sources }));
}

/** Each service of a pair has a sidecar, and each pair has an intention. */
async function addMesh(agent, calls) {
  await agent.put('config', {
    Kind: 'proxy-defaults',
    Name: 'global',
    Config: { protocol: 'http' },
  });
  for (const n of new Set(calls.flatMap(({ destination, sources }) => [destination, ...sources]))) {
    const upstreams = calls.filter((it) => it.sources.includes(n)).map((it) => it.destination);
    await agent.addSidecar(nameOf(n), {
      node: `node-${n % 100}`,
      upstreams: upstreams.map(nameOf),
    });
  }
  for (const { destination, sources } of calls) {
    const Sources = sources.map((n) => ({ Name: nameOf(n), Action: 'allow' }));
    await agent.put('config', { Kind: 'service-intentions', Name: nameOf(destination), Sources });
  }
}

/** The calls to one destination in fifty fail. */
async function reportCalls(agent, calls) {
  for (const { destination, sources } of calls) {
    const counts = { requests: 100, errors: destination % 50 === 49 ? 60 : 0 };
    await agent.reportCalls(nameOf(destination), sources.map(nameOf), counts);
  }
}

/** From the start of the navigation to the frame after the one that has the content. */
async function loadMs(page, path, selectors) {
  await page.goto('about:blank');
  await page.goto(`${agent.url}/ui/dc1/${path}`, { waitUntil: 'commit' });
  await page.waitForFunction((all) => all.every((it) => document.querySelector(it)), selectors);
  return page.evaluate(() => new Promise(requestAnimationFrame).then(() => performance.now()));
}

const nameOf = (n) => `service-${n}`;
const hcl = `${ACL} acl { tokens { dns = "${ROOT_TOKEN}" } }
  load_balancer { service = "service-0" listen = "${newAddress()}:8080" allow_on_server = true }`;
const agent = await (await Agent.start('s1', { flags: '-server -bootstrap', hcl })).ready();
await Promise.all([agent.addServices(SERVICES), agent.addKeys(SERVICES)]);
await agent.call('POST', 'query', { Name: 'first', Service: { Service: nameOf(0) } });
const calls = callersByDestination();
await addMesh(agent, calls);
await reportCalls(agent, calls);
const reporter = setInterval(() => reportCalls(agent, calls), REPORT_MS);
// Until the leader has counted a whole period.
await sleep(REPORT_MS);
const { Pairs } = await agent.get('connect/traffic');
console.log(`${SERVICES} services, ${Pairs.length} pairs of callers, ${ROUNDS} loads of each page`);

const browser = await launch({ isLikeUsers: true });
const page = await open(browser, agent, 'dc1/login', { token: agent.token });
for (const [path, selectors] of Object.entries(PAGES)) {
  const times = [];
  while (times.length < ROUNDS) times.push(Math.round(await loadMs(page, path, selectors)));
  times.sort((one, other) => one - other);
  const [median, slowest] = [times[ROUNDS >> 1], times.at(-1)];
  const verdict = slowest > GOAL_MS ? ', too slow' : '';
  console.log(`/${path.padEnd(28)} median ${median} ms, slowest ${slowest} ms${verdict}`);
  if (verdict) process.exitCode = 1;
}
clearInterval(reporter);
await browser.close();
