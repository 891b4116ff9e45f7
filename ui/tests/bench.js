// What the UI costs a server with 10,000 services. Set TRIBUNE to a release build.
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { ACL, Agent, checkOf, range } from './agents.js';
import { launch, open } from './browser.js';

const VIEWERS = 50;
const SECONDS = 20;
const median = (all) => all.toSorted((a, b) => a - b)[all.length >> 1];

const agent = await (await Agent.start('s1', { flags: '-server -bootstrap', hcl: ACL })).ready();
await Promise.all([agent.addServices(10_000), agent.addKeys(100_000)]);
const proc = (name) => readFileSync(`/proc/${agent.child.pid}/${name}`, 'utf8');
const cpuSeconds = () =>
  proc('stat')
    .split(' ')
    .slice(13, 15)
    .reduce((sum, ticks) => sum + ticks / 100, 0);
const memoryMb = () => proc('status').match(/VmRSS:\s*(\d+)/)[1] / 1000;

const browser = await launch();
const page = await open(browser, agent, '', { token: agent.token });
const times = [];
while (times.length < 15) {
  await page.follow('Cluster');
  await page.sees('leads since');
  times.push(
    await page.evaluate(async () => {
      const began = performance.now();
      const frame = () => new Promise(requestAnimationFrame);
      document.querySelector('.sections [href$=services]').click();
      while (document.querySelectorAll('tbody tr').length < 50) await frame();
      await frame();
      return performance.now() - began;
    }),
  );
}
console.log(
  `from the click to the first page: median ${median(times).toFixed(0)} ms, slowest ${Math.max(...times).toFixed(0)} ms`,
);
await page.context().close();

// 100 checks change a second: 100 fail in turn, and recover a second later.
let changes = 0;
const began = Date.now();
const churn = setInterval(() => {
  for (; changes < (Date.now() - began) / 10; changes++) {
    const n = (Math.floor(changes / 200) * 100 + (changes % 100)) % 10_000;
    agent.put('txn', [checkOf(n, changes % 200 < 100 ? 'critical' : 'passing')]);
  }
}, 10);

async function measure() {
  await sleep(5000);
  const [cpu, at] = [cpuSeconds(), Date.now()];
  await sleep(SECONDS * 1000);
  return { percent: ((cpuSeconds() - cpu) / (Date.now() - at)) * 1e5, mb: memoryMb() };
}

// Real pages, each in a browser profile and with a token of its own.
const rules =
  'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } key_prefix "" { policy = "read" } operator = "read"';
const SOME_PAGES = ['', 'dc1/services', 'dc1/services/service-7', 'dc1/nodes', 'dc1/kv'];
for (const [what, denied, pathOf] of [
  ['Now, Services, a service, Nodes and Keys', '', (n) => SOME_PAGES[n % 5]],
  ['50 different pages of Services', '', (n) => `dc1/services?offset=${n * 50}`],
  [
    'the same, for tokens that may not read some services',
    'service_prefix "service-5" { policy = "deny" }',
    (n) => `dc1/services?offset=${n * 50}`,
  ],
]) {
  const tokens = await Promise.all(
    range(VIEWERS).map(() => agent.tokenWith(randomUUID(), `${rules} ${denied}`)),
  );
  const alone = await measure();
  const pages = [];
  for (const n of range(VIEWERS))
    pages.push(
      await open(browser, agent, pathOf(n), {
        token: tokens[n],
        viewport: { width: 400, height: 200 },
      }),
    );
  let answers = 0;
  pages.forEach((it) => it.on('response', () => answers++));
  const viewed = await measure();
  console.log(
    `${what}: ${(viewed.percent - alone.percent).toFixed(1)}% of a core more than ${alone.percent.toFixed(1)}%,`,
    `${((viewed.mb - alone.mb) / VIEWERS).toFixed(2)} MB for each viewer, ${(answers / (SECONDS + 5)).toFixed(0)} requests a second`,
  );
  for (const it of pages) await it.context().close();
}
clearInterval(churn);
await browser.close();
