// What the UI costs a server with 10,000 services. Set TRIBUNE to a release build.
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { ACL, Agent, checkOf, range } from '../agents.js';
import { launch, open } from '../browser.js';

const VIEWERS = 50;
const SECONDS = 12;
const median = (all) => all.toSorted((a, b) => a - b)[all.length >> 1];

const agent = await (
  await Agent.start('s1', {
    flags: '-server -bootstrap',
    hcl: `${ACL} limits { http_max_conns_per_client = 5000 }`,
  })
).ready();
await Promise.all([agent.addServices(10_000), agent.addKeys(100_000)]);
const proc = (name) => readFileSync(`/proc/${agent.child.pid}/${name}`, 'utf8');
const cpuSeconds = () =>
  proc('stat')
    .split(' ')
    .slice(13, 15)
    .reduce((sum, ticks) => sum + ticks / 100, 0);
const memoryMb = () => proc('status').match(/VmRSS:\s*(\d+)/)[1] / 1000;

const browser = await launch({ isLikeUsers: true });
const page = await open(browser, agent, '', { token: agent.token });
const times = [];
while (times.length < 15) {
  await page.follow('Cluster');
  await page.sees('has led since');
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
  await sleep(3000);
  const [cpu, at] = [cpuSeconds(), Date.now()];
  await sleep(SECONDS * 1000);
  return { percent: ((cpuSeconds() - cpu) / (Date.now() - at)) * 1e5, mb: memoryMb() };
}

/** The requests that a page repeats, as a browser sends them. */
async function requestsOf(path) {
  const tab = await open(browser, agent, path, { token: agent.token });
  const urls = new Set();
  await sleep(1500);
  tab.on('request', (request) => urls.add(request.url().replace(/index=\d+/, 'index=INDEX')));
  await sleep(6000);
  await tab.context().close();
  return [...urls].filter((url) => url.includes('stale') && !url.includes('token/self'));
}

/** Repeats one at the pace of live.js. Fifty browsers would take both cores from the server. */
async function repeat(url, token, signal) {
  await sleep(Math.random() * 2000);
  for (let index = 1; !signal.aborted;) {
    const pause = sleep(url.includes('INDEX') ? 2000 : 4000);
    const answer = await fetch(url.replace('INDEX', index), {
      headers: { 'X-Consul-Token': token },
    });
    assert(answer.ok, await answer.text());
    index = answer.headers.get('x-consul-index');
    await pause;
  }
}

const recorded = [];
for (const path of ['services?offset=50', '', 'services/service-7', 'nodes', 'kv']) {
  recorded.push(await requestsOf(`dc1/${path}`));
}
await browser.close();

const rules = ['node_prefix', 'service_prefix', 'key_prefix']
  .map((kind) => `${kind} "" { policy = "read" }`)
  .join(' ');
const ownPage = (n) => recorded[0].map((url) => url.replace('offset=50', `offset=${n * 50}`));
for (const [what, denied, urlsOf] of [
  ['Now, Services, a service, Nodes and Keys', '', (n) => recorded[n % 5]],
  ['50 different pages of Services', '', ownPage],
  [
    'the same, and some services are hidden',
    'service_prefix "service-5" { policy = "deny" }',
    ownPage,
  ],
]) {
  const newToken = () => agent.tokenWith(randomUUID(), `${rules} operator = "read" ${denied}`);
  const tokens = await Promise.all(range(VIEWERS).map(newToken));
  const alone = await measure();
  const control = new AbortController();
  const viewers = tokens.flatMap((token, n) =>
    urlsOf(n).map((url) => repeat(url, token, control.signal)),
  );
  const viewed = await measure();
  control.abort();
  await Promise.all(viewers);
  console.log(
    `${what}: ${(viewed.percent - alone.percent).toFixed(1)}% of a core more than ${alone.percent.toFixed(1)}%,`,
    `${((viewed.mb - alone.mb) / VIEWERS).toFixed(2)} MB for each viewer`,
  );
}
clearInterval(churn);
