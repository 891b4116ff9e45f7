// Causes trouble in a real cluster. Each kind must appear once within ten seconds, on the page Now
// and in `tribune status`, and disappear when it is fixed.
import assert from 'node:assert/strict';
import { renameSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { ROOT_TOKEN, folder, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';
import { startSite } from './site/troubled-site.js';

const APPEARANCE_MS_MAX = 10_000;
const POLL_PAUSE_MS = 300;
const PROBLEMS_URL = /status\/problems/;
const EXIT_CODES = { well: 0, warning: 1, critical: 2, unknown: 3 };

const [browser, site] = await Promise.all([launch(), startSite()]);
const { servers, home, other, west } = site;
const page = await open(browser, home, '', { token: ROOT_TOKEN });
const chinesePage = await open(browser, home, '', { token: ROOT_TOKEN, locale: 'zh-CN' });
after(() => Promise.all([browser.close(), site.stop()]));

let hasFailed = false;

/** Declares a test that is skipped if an earlier one has failed. A failed test leaves its trouble in
 * the cluster, so all later tests would fail too, and would push the first error out of the log. */
function step(name, body) {
  test(name, async (t) => {
    if (hasFailed) return t.skip('an earlier test has left its trouble behind');
    try {
      await body(t);
    } catch (error) {
      hasFailed = true;
      throw error;
    }
  });
}

/** What `tribune status` says. Its exit code must agree. */
async function status(...flags) {
  const { code, output } = await site.run('status', '-format=json', ...flags);
  const diagnosis = JSON.parse(output);
  assert.equal(code, EXIT_CODES[diagnosis.Status]);
  return diagnosis;
}

const idsOf = (diagnosis) => diagnosis.Problems.map((problem) => problem.ID);
const idsOnPage = () =>
  page.locator('.problems > li').evaluateAll((all) => all.map((entry) => entry.dataset.id));

async function awaitAllWell() {
  await until('the status is well', async () => {
    // Each server notices a repair by itself, and the agent may change its server.
    const all = await Promise.all([status(), ...servers.map((it) => it.get('status/problems'))]);
    const unwell = all.find((diagnosis) => diagnosis.Status !== 'well');
    if (unwell) throw new Error(JSON.stringify(unwell));
    return true;
  });
  await page.sees('All is well');
  assert.deepEqual(await idsOnPage(), []);
}

/** The time from each trouble's cause until `list` had its id. */
async function timeAppearances(troubles, list) {
  const delays = new Map();
  const isOverdue = ({ id, causedAt }) =>
    !delays.has(id) && Date.now() > causedAt + APPEARANCE_MS_MAX;
  while (delays.size < troubles.length && !troubles.some(isOverdue)) {
    const ids = await list();
    for (const { id, causedAt } of troubles)
      if (ids.includes(id) && !delays.has(id)) delays.set(id, Date.now() - causedAt);
    await sleep(POLL_PAUSE_MS);
  }
  return delays;
}

/** Runs in the page. `.output` is the element that `rawError` makes. */
const textsWithoutRawErrors = (lines) =>
  lines.map((line) => {
    const copy = line.cloneNode(true);
    copy.querySelector(':scope > .output')?.remove();
    return copy.textContent;
  });

/** Returns a function that lists the outputs of checks that a tab has received. The longest comes
 * first, because it may contain a shorter one. */
function watchOutputs(tab) {
  const diagnoses = [];
  tab.on('response', (response) => {
    // An error has no JSON, and the page shows no output from it.
    if (PROBLEMS_URL.test(response.url())) diagnoses.push(response.json().catch(() => ({})));
  });
  return async () => {
    const problems = (await Promise.all(diagnoses)).flatMap(({ Problems }) => Problems ?? []);
    const outputs = new Set(problems.map(({ Output = '' }) => Output));
    return [...outputs].sort((one, other) => other.length - one.length);
  };
}

// A check's output may change at any time, so the page's may differ from that in `tribune status`.
const outputsOnChinesePage = watchOutputs(chinesePage);

/** On the Chinese page, only names, commands, outputs and raw errors are in English. */
async function assertTranslated(diagnosis) {
  for (const { ID } of diagnosis.Problems) {
    const lines = chinesePage.locator(`[data-id="${ID}"] p.quiet`);
    await lines.first().waitFor();
    for (const line of await lines.evaluateAll(textsWithoutRawErrors)) {
      const outputs = await outputsOnChinesePage();
      const own = outputs.reduce((rest, output) => rest.replace(output, ''), line);
      assert.doesNotMatch(own.replace(/`.*?`/g, ''), /([a-z]+ ){3}/, ID);
    }
  }
}

/** Causes the troubles together, and fixes them. `hasEffects` waits for what must be folded. */
async function play(t, troubles) {
  await awaitAllWell();
  await Promise.all(
    troubles.map((trouble) => {
      trouble.causedAt = Date.now();
      return trouble.cause();
    }),
  );
  const [inCommand, onPage] = await Promise.all([
    timeAppearances(troubles, async () => idsOf(await status())),
    timeAppearances(troubles, idsOnPage),
  ]);
  for (const { id } of troubles) {
    const delays = [inCommand.get(id), onPage.get(id)];
    const text = `${id}: ${delays[0]} ms in the command, ${delays[1]} ms on the page`;
    t.diagnostic(text);
    assert(
      delays.every((delay) => delay <= APPEARANCE_MS_MAX),
      `${text}; it has ${await idsOnPage()}`,
    );
  }
  const diagnosis = await until('all effects are known', async () => {
    const found = await status();
    const problemOf = (id) => found.Problems.find((problem) => problem.ID === id);
    return troubles.every(({ id, hasEffects }) => hasEffects?.(problemOf(id)) ?? true) && found;
  });
  if (troubles.some(({ hasEffects }) => hasEffects)) {
    // The page's data may be older than the last effect. It asks again only after a response.
    await page.waitForRequest(PROBLEMS_URL);
    await page.waitForRequest(PROBLEMS_URL);
  }
  const expected = troubles.map(({ id }) => id).sort();
  assert.deepEqual(idsOf(diagnosis).sort(), expected);
  assert.deepEqual((await idsOnPage()).sort(), expected);
  for (const { ID, Cause, Since, NextStep } of diagnosis.Problems)
    assert(Cause && Since && NextStep, ID);
  for (const { id, says } of troubles)
    assert.match(await page.locator(`[data-id="${id}"]`).innerText(), says);
  await assertTranslated(diagnosis);
  await Promise.all(troubles.map(({ whileListed }) => whileListed?.(diagnosis)));

  const fixedAt = Date.now();
  await Promise.all(troubles.map((trouble) => trouble.fix()));
  await awaitAllWell();
  t.diagnostic(`all is well after ${Date.now() - fixedAt} ms`);
}

const reloadServers = (hcl) => Promise.all(servers.map((server) => site.reload(server, hcl)));
const setReplicationToken = (Token) =>
  Promise.all(servers.map((server) => server.put('agent/token/replication', { Token })));

/** A trouble that one request begins and ends. */
const toggle = (agent, path) => ({
  cause: () => agent.put(`${path}enable=true&reason=planned`),
  fix: () => agent.put(`${path}enable=false`),
});

/** Follows the plans of a proxy, and confirms none. A paused proxy would soon count as hanging. */
function ignorePlans(id) {
  let updates;
  return {
    async cause() {
      updates = await home.send('GET', `agent/connect/updates?format=3&id=${id}`);
      assert.equal(updates.status, 200);
    },
    fix: () => updates.body.cancel(),
  };
}

step('calls, proxies, configuration, copies, backups and certificates', (t) =>
  play(t, [
    {
      id: 'calls-failing/api',
      cause: () => site.setResponseStatus(500),
      says: /Calls to api fail[^]*tribune why connection web api/,
      fix: () => site.setResponseStatus(200),
    },
    {
      id: 'proxy-outdated/pay',
      says: /pay has a proxy that is out of date[^]*has not accepted/,
      ...ignorePlans('pay-sidecar-proxy'),
    },
    {
      id: 'configuration-refused/app/',
      cause: () => home.put('kv/app/setting', 'bad'),
      says: /2 nodes cannot apply their configuration from app\//,
      hasEffects: (problem) => problem.Nodes.Count === 2,
      fix: () => home.put('kv/app/setting', 'good'),
    },
    {
      id: 'rollout-failed/staged/',
      cause: () =>
        home.put(`kv-push/staged/?${new URLSearchParams({ to: 'Node == "c2"' })}`, [
          { Key: 'staged/setting', Value: btoa('bad') },
        ]),
      says: /The staged rollout of staged\/ has failed[^]*c2: /,
      fix: () => home.put('kv/staged/setting', 'better'),
    },
    {
      id: 'copy-failing/west',
      cause: () => setReplicationToken('00000000-1111-2222-3333-444444444444'),
      says: /Copying from the datacenter west[^]*acl\.tokens\.replication/,
      fix: () => setReplicationToken(ROOT_TOKEN),
    },
    {
      id: 'backup-failed',
      cause: () => reloadServers('backup { interval = "1h" command = ["false"] }'),
      says: /The last backup failed/,
      fix: () => reloadServers(`backup { directory = "${join(folder, 'backups')}" }`),
    },
    {
      id: `certificate-expiring/${site.shortCertificateEnd}`,
      cause: () => site.useCertificate('short'),
      says: /A certificate of c2 is valid until/,
      fix: () => site.useCertificate('long'),
    },
  ]),
);

const intend = (intention) =>
  home.put('config', {
    Kind: 'service-intentions',
    Name: 'api',
    Sources: [{ Name: 'web', ...intention }],
  });

step('calls that an intention denies', (t) =>
  play(t, [
    {
      id: 'calls-denied/api',
      cause: () => intend({ Action: 'deny' }),
      says: /Calls from web to api are denied[^]*an intention denies[^]*Denied callers[^]*why connection web api/,
      async whileListed() {
        // HTTP rules that deny a small share of the calls are no problem.
        await intend({ Permissions: [{ Action: 'allow', HTTP: { PathExact: '/' } }] });
        await awaitAllWell();
      },
      fix: () => intend({ Action: 'allow' }),
    },
  ]),
);

step('checks of services, sidecars and nodes, and planned work', (t) =>
  play(t, [
    {
      id: 'service-failing/api',
      cause: () => home.put('agent/check/fail/service:api?note=<b>no database</b>%1b[2J%0aforged'),
      says: /api has no healthy instance[^]*<b>no database<\/b>/,
      hasEffects: (problem) => problem.Callers?.Names.includes('web') ?? false,
      whileListed: assertAllViewsAgree,
      fix: () => home.put('agent/check/pass/service:api'),
    },
    {
      id: 'sidecar-failing/cache',
      cause: () => site.proxies.cache.kill('SIGKILL'),
      says: /cache has no healthy sidecar/,
      fix: () => site.startProxy('cache'),
    },
    {
      id: 'node-check-failing/c2',
      cause: () => other.put('agent/check/warn/load?note=too+high'),
      says: /A check of the node c2 fails[^]*too high/,
      fix: () => other.put('agent/check/pass/load'),
    },
    {
      id: 'check-flapping/service/jumpy',
      async cause() {
        for (const status of ['passing', 'critical', 'passing', 'critical', 'passing'])
          await home.register('jumpy', { status });
      },
      says: /The check answers of jumpy on n1 is flapping/,
      fix: () => home.put('catalog/deregister', { Node: 'n1' }),
    },
    {
      id: 'node-maintenance/s1',
      says: /The node s1 is in maintenance[^]*planned/,
      ...toggle(servers[0], 'agent/maintenance?'),
    },
    {
      id: 'service-maintenance/mail',
      says: /mail has an instance in maintenance[^]*tribune maint -disable -node=c2 -service=mail/,
      ...toggle(other, 'agent/service/maintenance/mail?'),
    },
    {
      id: 'service-drained/pay',
      says: /pay has a drained instance/,
      ...toggle(home, 'node/drain/c1?service-id=pay&'),
    },
  ]),
);

/** The text, the gauge, another datacenter and a limited token show the same problems. */
async function assertAllViewsAgree(diagnosis) {
  await assertSound(page);
  const { output } = await site.run('status');
  const heads = output.split('\n').filter((line) => /^\S/.test(line));
  assert.deepEqual(heads, [
    `Critical: ${diagnosis.Total} problems in east.`,
    ...diagnosis.Problems.map(({ Severity, Summary }) => `[${Severity}] ${Summary}`),
  ]);
  assert(!output.includes('\x1b'));

  const fromWest = await west.get('status/problems?dc=east');
  assert.deepEqual(idsOf(fromWest), idsOf(diagnosis));
  assert.equal(fromWest.Problems[0].Command, 'tribune why service -datacenter=east api');

  await servers[0].get('status/problems');
  const { Gauges } = await servers[0].get('agent/metrics');
  const gauges = Gauges.filter(({ Name, Value }) => Name.endsWith('.problems') && Value > 0);
  assert.deepEqual(
    gauges.map(({ Labels, Value }) => `${Value} ${Labels.severity} ${Labels.kind}`).sort(),
    diagnosis.Problems.map(({ Severity, Kind }) => `1 ${Severity} ${Kind}`).sort(),
  );

  const rules = 'node_prefix "" { policy = "read" } service "cache" { policy = "read" }';
  const limited = await status(`-token=${await home.tokenWith('limited', rules)}`);
  assert.deepEqual(idsOf(limited), ['node-check-failing/c2', 'node-maintenance/s1']);
  assert.doesNotMatch(JSON.stringify(limited), /api|mail|pay|jumpy/);
  const missing = limited.Unchecked.map(({ Detail }) => Detail);
  assert.deepEqual(missing, ['intention:read', 'key:read', 'operator:read', 'service:read']);
}

const crash = (...agents) => ({
  cause: () => Promise.all(agents.map((agent) => agent.kill())),
  fix: () => Promise.all(agents.map((agent) => agent.restart())),
});

step('a node, a server and a datacenter that are dead', async (t) => {
  // A crash loses the last second's results. This check's warning could return, and make it flap.
  await other.put('agent/check/deregister/load');
  const leader = await home.get('status/leader');
  const follower = servers.find((server) => !leader.startsWith(`${server.address}:`));
  await play(t, [
    {
      id: 'node-lost/c2',
      says: /The node c2 is lost, with 2 instances[^]*mail, search/,
      ...crash(other),
    },
    {
      id: `server-unhealthy/${follower.name}`,
      says: /The server s\d is not healthy/,
      // Gossip has noticed it too.
      hasEffects: (problem) => problem.Affected?.Names.includes('metrics') ?? false,
      ...crash(follower),
    },
    {
      id: 'datacenter-unreachable/west',
      says: /The datacenter west does not answer[^]*shared\//,
      ...crash(west),
    },
  ]);
});

step('a disk that is gone, another release, and deleted tokens', async (t) => {
  const leader = await home.get('status/leader');
  const follower = servers.find((server) => !leader.startsWith(`${server.address}:`));
  const dataDir = join(folder, follower.address);
  const startNewer = await site.prepareNewerAgent();
  let leave;
  const token = await home.put('acl/token', { ServiceIdentities: [{ ServiceName: 'job' }] });
  const job = { Name: 'job', Check: { TTL: '1h', Status: 'passing' } };
  await other.call('PUT', 'agent/service/register', job, token.SecretID);
  const identity = { NodeName: 'c1', Datacenter: 'east' };
  const agentToken = await home.put('acl/token', { NodeIdentities: [identity] });
  await home.put('agent/token/agent', { Token: agentToken.SecretID });
  await home.put('agent/service/register', { Name: 'retired' });
  await play(t, [
    {
      id: `disk-failing/${follower.name}`,
      async cause() {
        renameSync(dataDir, `${dataDir}.away`);
        await home.put('kv/written', 'now');
      },
      says: /The disk of the server s\d needs attention[^]*data directory was removed/,
      async fix() {
        await follower.kill();
        renameSync(`${dataDir}.away`, dataDir);
        await follower.restart();
      },
    },
    {
      id: 'token-refused/c2',
      async cause() {
        await home.call('DELETE', `acl/token/${token.AccessorID}`);
        await other.put('agent/check/fail/service:job');
      },
      says: /The catalog may be wrong about the node c2/,
      async fix() {
        await other.put('agent/check/pass/service:job');
        await other.put('agent/service/register', job);
      },
    },
    {
      id: 'token-refused/c1',
      async cause() {
        await home.call('DELETE', `acl/token/${agentToken.AccessorID}`);
        // An agent removes a service from the catalog with its own token.
        await home.put('agent/service/deregister/retired');
      },
      says: /The catalog may be wrong about the node c1/,
      fix: () => home.put('agent/token/agent', { Token: ROOT_TOKEN }),
    },
    {
      id: 'releases-differ',
      cause: () => (leave = startNewer()),
      says: /The agents run 2 different releases[^]*v9\.[^;]*: c3/,
      fix: () => leave(),
    },
  ]);
});

step('a change of the leader is no problem', async () => {
  for (let round = 0; round < 3; round++) {
    await awaitAllWell();
    await home.call('POST', 'operator/raft/transfer-leader');
    const all = await Promise.all(servers.map((server) => server.get('status/problems')));
    assert.deepEqual(all.flatMap(idsOf), []);
  }
});

step('problems outlast a change of the leader', (t) =>
  play(t, [
    {
      id: 'calls-failing/api',
      cause: () => site.setResponseStatus(500),
      says: /Calls to api fail/,
      whileListed: assertNewLeaderChangesNothing,
      fix: () => site.setResponseStatus(200),
    },
    {
      id: 'configuration-refused/app/',
      cause: () => home.put('kv/app/setting', 'bad'),
      says: /cannot apply/,
      fix: () => home.put('kv/app/setting', 'good'),
    },
  ]),
);

async function assertNewLeaderChangesNothing() {
  const listOf = async (server) =>
    (await server.get('status/problems')).Problems.map(({ ID, Since }) => [ID, Since]);
  // Each server has then seen both problems.
  await sleep(2 * POLL_PAUSE_MS);
  const before = await Promise.all(servers.map(listOf));
  await home.call('POST', 'operator/raft/transfer-leader');
  for (let round = 0; round < 10; round++) {
    assert.deepEqual(await Promise.all(servers.map(listOf)), before);
    await sleep(POLL_PAUSE_MS);
  }
}

step('a client agent that is cut off, and a server that has left', async (t) => {
  const leader = await home.get('status/leader');
  const follower = servers.find((server) => !leader.startsWith(`${server.address}:`));
  let repair;
  await play(t, [
    {
      id: 'node-cut-off/c4',
      cause: async () => (repair = await site.startCutOffAgent()),
      says: /The node c4 is cut off[^]*The log of the agent on c4/,
      fix: () => repair(),
    },
    {
      id: 'too-few-servers',
      cause: () => follower.put('agent/leave'),
      says: /too few servers[^]*two servers vote/,
      async fix() {
        await until('the server has stopped', () => follower.child.exitCode !== null);
        await follower.restart();
      },
    },
  ]);
});

step('servers without a leader', (t) =>
  play(t, [
    {
      id: 'no-leader',
      says: /The servers have no leader/,
      whileListed: ({ Unchecked }) => assert.equal(Unchecked[0].Reason, 'no-leader'),
      ...crash(servers[0], servers[1]),
    },
  ]),
);

step('an agent without servers', (t) =>
  play(t, [
    {
      id: 'no-servers',
      says: /This agent reaches no server/,
      async whileListed({ Problems: [{ Since }] }) {
        assert(Math.abs(Date.now() - Date.parse(Since)) < 3 * APPEARANCE_MS_MAX, Since);
        await page.sees('Not checked, or only in part');
      },
      ...crash(...servers),
    },
  ]),
);

step('what was not checked is not well', async () => {
  assert.equal((await status('-token=anonymous')).Status, 'unknown');
  for (const flag of ['-bogus', '-allow-unchecked=bogus'])
    assert.equal((await site.run('status', flag)).code, EXIT_CODES.unknown);
  const rules = ['service', 'node'].map((kind) => `${kind}_prefix "" { policy = "read" }`);
  const token = await home.tokenWith('no-keys', `${rules.join('\n')}\noperator = "read"`);
  const codeFor = async (area) =>
    (await site.run('status', `-token=${token}`, `-allow-unchecked=${area}`)).code;
  assert.deepEqual([await codeFor('calls'), await codeFor('configuration')], [3, 0]);
  await home.kill();
  assert.equal((await site.run('status')).code, EXIT_CODES.unknown);
  await page.getByText('All is well').waitFor({ state: 'detached' });
});
