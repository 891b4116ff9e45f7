// The graph of the mesh, its intentions with their HTTP rules, and its configuration entries.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { layOut } from '../src/mesh/layout.js';
import { closeUp, judge, pairId } from '../src/mesh/picture.js';
import * as dagre from '../vendor/dagre.js';
import { ACL, Agent, range } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const [browser, agent, busy] = await Promise.all([
  launch(),
  Agent.start('dev', { hcl: `${ACL} default_intention_policy = "allow"` }).then((started) =>
    started.ready(),
  ),
  Agent.start('busy').then((started) => started.ready()),
]);
after(() => browser.close());

async function tab(t, path, { at = agent, token = at.token } = {}) {
  const page = await open(browser, at, `dc1/${path}`, { token });
  t.after(() => page.release());
  page.confirm = async (name) => {
    await page.press(name, 'dialog');
    await page.getByRole('dialog').waitFor({ state: 'hidden' });
  };
  return page;
}

const overlap = (one, other) =>
  one.left < other.left + other.width &&
  other.left < one.left + one.width &&
  one.top < other.top + other.height &&
  other.top < one.top + one.height;

/** Points along a path of cubic curves. */
function pointsOf(path) {
  const numbers = path.match(/-?[\d.]+(e-?\d+)?/g).map(Number);
  return range((numbers.length - 2) / 6).flatMap((curve) =>
    range(41).map((step) => {
      const [to, from] = [step / 40, 1 - step / 40];
      const weights = [from ** 3, 3 * from ** 2 * to, 3 * from * to ** 2, to ** 3];
      const along = (axis) =>
        weights.reduce((sum, weight, at) => sum + weight * numbers[6 * curve + 2 * at + axis], 0);
      return { x: along(0), y: along(1) };
    }),
  );
}

const isInside = ({ x, y }, { left, top, width, height }, margin) =>
  x > left - margin && x < left + width + margin && y > top - margin && y < top + height + margin;

function assertReadable({ width, height, boxes, arrows }, links) {
  const rects = [...boxes, ...arrows.map((arrow) => arrow.label)];
  const frame = { left: 0, top: 0, width, height };
  rects.forEach((rect, at) => {
    assert(!rects.slice(0, at).some((other) => overlap(rect, other)), 'two things overlap');
    assert(isInside({ x: rect.left, y: rect.top }, frame, 0));
    assert(isInside({ x: rect.left + rect.width, y: rect.top + rect.height }, frame, 0));
  });
  arrows.forEach(({ line, tip, label }, at) => {
    const points = pointsOf(line);
    const crosses = (rect) => points.some((point) => isInside(point, rect, -0.01));
    assert(!rects.some((rect) => rect !== label && crosses(rect)), 'an arrow passes behind');
    assert(crosses(label), 'a label is not on its arrow');
    assert(points.every((point) => isInside(point, frame, 0)));
    const [x, y] = tip.match(/[\d.]+/g).map(Number);
    assert(isInside(points[0], boxes[links[at].from], 0.01), 'an arrow starts elsewhere');
    assert(isInside({ x, y }, boxes[links[at].to], 0.01), 'an arrow ends elsewhere');
  });
}

test('in random graphs, no arrow passes behind a box or a label, and nothing overlaps', (t) => {
  let seed = Number(process.env.SEED ?? 1);
  t.diagnostic(`SEED=${seed}`);
  const below = (end) => (seed = (seed * 48271) % 2147483647) % end;
  for (let round = 0; round < Number(process.env.ROUNDS ?? 60); round++) {
    const widths = range(1 + below(20)).map(() => 130 + below(90));
    const all = range(1 + below(40)).map(() => ({
      from: below(widths.length),
      to: below(widths.length),
    }));
    const links = [...new Map(all.map((link) => [JSON.stringify(link), link])).values()];
    assertReadable(layOut(dagre, widths, links), links);
  }
});

test('a close-up keeps its callers when rates change, and makes room for one that fails', () => {
  const picture = (changesOf, last) => {
    const pairs = range(150).map((n) => ({
      ...{ Source: `caller-${n}`, Destination: 'hub', Action: 'allow', Errors: 0, Denied: 0 },
      ...changesOf(n),
    }));
    const drawn = new Set(last?.links.map(({ pair }) => pairId(pair)));
    return closeUp(judge(pairs, new Map()), 'hub', drawn);
  };
  const names = ({ nodes }) => nodes.map((node) => node.name ?? node.others);
  const first = picture((n) => ({ Requests: 1 + n }));
  assert.deepEqual(names(first), [...range(10).map((n) => `caller-${140 + n}`), 'hub', 140]);
  assert.equal(first.links.at(-1).pair.Requests, (140 * 141) / 2);
  const reversed = picture((n) => ({ Requests: 200 - n }), first);
  assert.deepEqual(names(reversed), names(first));
  const failing = picture((n) => ({ Requests: 1 + n, Errors: Number(n === 0) }), first);
  assert.deepEqual(names(failing), ['caller-0', ...names(first).slice(1)]);
});

test('the graph shows health and failures in words, and no zero that is not counted', async (t) => {
  const [shop, long] = ['<i>shop', `checkout-${'recommendation-'.repeat(6)}eu`];
  await agent.register('db', { status: 'critical' });
  await agent.register('cache');
  await agent.register('api');
  await agent.addSidecar('api', { node: 'n1', upstreams: ['cache'] });
  await agent.reportCalls('db', [shop], { requests: 12, errors: 3 });
  await agent.reportCalls('api', [long, 'api', 'db', '__proto__'], { requests: 5 });
  const page = await tab(t, 'nodes');
  const hasLibrary = () =>
    page.evaluate(() => performance.getEntries().some(({ name }) => name.endsWith('dagre.js')));
  await page.sees('n1');
  assert(!(await hasLibrary()));
  await page.follow('Mesh');
  const graph = page.locator('.graph');
  await graph.getByText('3 failed').waitFor();
  assert(await hasLibrary());
  await graph.getByRole('link', { name: 'db critical' }).waitFor();
  await graph.getByRole('link', { name: /^checkout-.*….*-eu unknown$/ }).waitFor();
  const silent = page.getByRole('row').filter({ hasText: 'cache' }).getByRole('cell');
  const cells = (await silent.allInnerTexts()).slice(2, 6);
  assert.deepEqual(cells, ['none counted', '–', '–', '–']);
  await assertSound(page);

  const places = () =>
    graph.locator('.box, .label').evaluateAll((all) => all.map((part) => part.style.cssText));
  const before = await places();
  await agent.reportCalls('api', [long], { requests: 123_456, errors: 12_345 });
  await graph.getByText('12K failed').waitFor();
  assert.deepEqual(await places(), before);

  await graph.getByRole('link', { name: shop }).click();
  await page.sees('Show the whole mesh');
  assert.equal(await graph.getByRole('link').count(), 2);
});

const cellsOf = (page, text) =>
  page.getByRole('row').filter({ hasText: text }).getByRole('cell').allInnerTexts();

test('a caller that may be an Envoy is never shown as working without failures', async (t) => {
  await agent.register('stock');
  await agent.register('picker');
  await agent.reportCalls('picker', ['scanner'], { requests: 1 });
  await agent.reportCalls('stock', ['picker', 'envoy'], { requests: 9 });
  const page = await tab(t, 'missing');
  // After a whole minute of counting, the rate is the number of calls.
  await page.route('**/v1/connect/traffic*', async (route) => {
    const json = await agent.get('connect/traffic');
    await route.fulfill({ json: { ...json, Since: json.Now - 60 } });
  });
  await page.navigate('dc1/mesh?focus=stock');
  const shown = async (source) => (await cellsOf(page, source)).slice(2, 5);
  await page.sees('calls arrive');
  assert.deepEqual(await shown('picker'), ['working', '9', '0']);
  assert.deepEqual(await shown('envoy'), ['calls arrive\nno errors at the destination', '9', '–']);
  await agent.register('stock', { status: 'critical' });
  await page.locator('.graph').getByText('may fail').first().waitFor();
  for (const source of ['picker', 'envoy'])
    assert.deepEqual(await shown(source), ['may fail\nno healthy instance', '9', '–']);
});

/** Shows these pairs in place of the agent's. */
async function tabWithPairs(t, path, pairs, Services) {
  const page = await tab(t, 'missing');
  const counts = { Requests: 5, Errors: 0, Denied: 0, Action: 'allow', Intention: '' };
  const Pairs = pairs.map((pair) => ({ ...counts, ...pair }));
  const json = { DefaultAction: 'allow', Pairs, Services };
  await page.route('**/v1/connect/traffic*', (route) => route.fulfill({ json }));
  await page.navigate(`dc1/${path}`);
  await page.locator('.graph .box').first().waitFor();
  return page;
}

const FAILING = { Errors: 5, FailingSince: '2026-01-01T00:00:00Z', CauseCode: 'no-instance' };
const PASSING = { Status: 'passing', Kind: '', IsCounted: true };

test('a service in another datacenter is not the local one of that name', async (t) => {
  const pairs = [
    { Source: 'web', Destination: 'db' },
    { Source: 'web', Destination: 'db', Datacenter: 'dc2', ...FAILING },
    { Source: 'db', Destination: 'db', Datacenter: 'dc3' },
  ];
  const page = await tabWithPairs(t, 'mesh', pairs, { web: PASSING, db: PASSING });
  const boxes = () => page.settle().then(() => page.locator('.graph .box').allInnerTexts());
  const [db, inDc2, inDc3, web] = [
    'db\npassing',
    'db in dc2\nanother datacenter',
    'db in dc3\nanother datacenter',
    'web\npassing',
  ];
  assert.deepEqual(await boxes(), [db, inDc2, inDc3, web]);
  assert.equal(await page.getByRole('link', { name: /in dc/ }).count(), 0);
  assert.match((await cellsOf(page, 'db in dc2'))[2], /^failing/);
  assert.deepEqual((await cellsOf(page, 'db in dc3')).slice(2, 5), ['none counted', '–', '–']);
  await assertSound(page);
  await page.locator('.graph').getByRole('link', { name: 'db' }).click();
  await page.sees('Show the whole mesh');
  assert.deepEqual(await boxes(), [db, inDc3, web]);
});

test('a narrow window keeps the failure in view, and gives a pair four lines', async (t) => {
  const pairs = [
    { Source: 'a', Destination: 'b', Action: '', Intention: 'a => b', P99Ms: 12 },
    { Source: 'b', Destination: 'c' },
    { Source: 'c', Destination: 'd', ...FAILING },
  ];
  const page = await tabWithPairs(t, 'mesh', pairs, { a: PASSING, b: PASSING });
  assert.equal(await page.getByText('Scroll sideways').count(), 0);
  const row = page.getByRole('row').filter({ hasText: 'a → b' });
  assert.equal(await row.locator('.warning').count(), 0);
  const [name, label] = await row.locator('a:not(td + td > a), button').evaluateAll((all) =>
    all.map((part) => {
      const range = new Range();
      range.selectNodeContents(part);
      return range.getBoundingClientRect().bottom;
    }),
  );
  assert.equal(label, name, 'the button is off the baseline');

  await page.resize(390);
  await page.sees('Scroll sideways');
  const { x, width } = await page.locator('.graph .box[title=d]').boundingBox();
  assert(x > 0 && x + width < 390, `the failing service is at ${x}`);
  assert((await row.boundingBox()).height < 5 * 24);
  await assertSound(page);
});

test('the page says what it waits for, also without a leader', async (t) => {
  const page = await tab(t, 'missing');
  await page.route('**/v1/connect/traffic*', () => {});
  await page.follow('Mesh');
  await page.sees('Waiting for dc1…');
  await page.route('**/v1/status/connection*', (route) => route.fulfill({ json: { Leader: '' } }));
  await page.sees('The leader counts the calls');
});

test('the heading names what decides on calls without an intention', async (t) => {
  const page = await tab(t, 'intentions');
  await page.getByText('default allow', { exact: true }).waitFor();
  const catchAll = 'connect/intentions/exact?source=*&destination=*';
  await agent.put(catchAll, { Action: 'deny' });
  t.after(() => agent.call('DELETE', catchAll));
  await page.sees('default deny, by the intention * → *');
  const token = await agent.tokenWith('narrow', 'service "api" { policy = "read" }');
  const limited = await tab(t, 'mesh', { token });
  await limited.sees('default allow, unless a hidden intention overrides it');
});

test('intentions are added, changed and deleted', async (t) => {
  await agent.reportCalls('ledger', ['<i>till'], { requests: 12 });
  const page = await tab(t, 'mesh?focus=ledger');
  await page.press('Deny');
  await page.sees('It matches 12 calls');
  await page.confirm('Deny');
  await page.sees('<i>till → ledger');

  await page.follow('Intentions');
  await page.press('Delete');
  await page.confirm('Delete');
  await page.sees('tribune intention create');
  await page.getByLabel('Source').fill('*');
  await page.getByLabel('Destination').fill('ledger');
  await page.press('Add allow');
  await page.confirm('Allow');
  await page.sees('allowed');
  await assertSound(page);
  const all = await agent.get('connect/intentions');
  assert.deepEqual(
    all.map((intention) => [intention.SourceName, intention.Action]),
    [['*', 'allow']],
  );
});

test('of 1,000 pairs, the page draws those with trouble, or one service', async (t) => {
  const names = range(200).map((n) => `service-${n}`);
  await busy.addServices(200);
  for (const n of range(170))
    await busy.reportCalls(names[n], names.slice(n + 1, n + 6), { requests: 10 + n });
  await busy.reportCalls('hub', names.slice(0, 150), { requests: 100 });
  await busy.reportCalls('hub', ['service-77'], { requests: 100, errors: 2 });
  const page = await tab(t, 'mesh', { at: busy });
  await page.sees('1,000 pairs are too many to draw');
  const boxes = page.locator('.graph .box');
  await boxes.first().waitFor();
  assert.deepEqual(await boxes.locator('bdi').allInnerTexts(), [
    // The pair with errors, and the callers of service-99, which has no healthy instance.
    'hub',
    ...range(5).map((n) => `service-${100 + n}`),
    'service-77',
    'service-99',
  ]);
  await page.locator('.choices').getByRole('link', { name: 'hub' }).click();
  await page.sees('and 140 more');
  await page.sees('1 to 50 of 150');
  await boxes.filter({ hasText: 'service-77' }).waitFor();
  assert.equal(await boxes.count(), 12);
  await assertSound(page);
});

test('an entry is checked, created, merged with another change, and deleted', async (t) => {
  const stored = () => agent.get('config/service-defaults/mail');
  const entry = { Kind: 'service-defaults', Name: 'mail', Protocol: 'http' };
  const page = await tab(t, 'config');
  const review = async (changes) => {
    await page.getByLabel('The entry as JSON').fill(JSON.stringify({ ...entry, ...changes }));
    await page.press('Review');
  };
  await page.press('New entry');
  await page.getByLabel('Name of the service').fill('mail');
  await page.press('Continue');
  await review({ Protocl: 'http' });
  await page.getByRole('alert').getByText('Protocl').waitFor();
  await review({ Name: 'other' });
  await page.sees('Kind and Name cannot change');
  await review({ Mode: 'transparent', MaxInboundConnections: 5 });
  await page.sees('find this entry valid');
  await page.locator('.notice.warning').getByText('Mode').waitFor();
  await assertSound(page);
  assert.deepEqual(await agent.get('config/service-defaults'), []);
  await page.press('Save');
  await page.sees('All entries');

  await page.press('Edit');
  const editor = page.getByLabel('The entry as JSON');
  await editor.fill((await editor.inputValue()).replace('"http"', '"grpc"'));
  await page.reload();
  await page.press('Review');
  await page.sees('find this entry valid');
  // Paused, the page does not see the other change before it saves.
  await page.press('Pause');
  await page.settle();
  await agent.put('config', { ...(await stored()), MaxInboundConnections: 7 });
  await page.press('Save');
  await page.press('Combine both changes');
  assert.equal((await stored()).Protocol, 'http');
  await page.press('Review');
  await page.press('Save');
  await page.locator('.code .string').getByText('grpc').waitFor();
  await page.press('Delete');
  const { Protocol, MaxInboundConnections } = await stored();
  assert.deepEqual([Protocol, MaxInboundConnections], ['grpc', 7]);
  await page.confirm('Delete');
  assert.deepEqual(await agent.get('config/service-defaults'), []);
  assert.deepEqual(page.faults, []);
});

test('a dry run needs the permission to write, and sees entries that its token cannot', async () => {
  const token = await agent.tokenWith('owner', 'service "front" { policy = "write" }');
  for (const Name of ['front', 'hidden'])
    await agent.put('config', { Kind: 'service-defaults', Name, Protocol: 'http' });
  const splitter = (Name, Service) => ({
    Kind: 'service-splitter',
    Name,
    Splits: [{ Weight: 100, Service }],
  });
  const dryRun = (entry, more = '') => agent.call('PUT', `dry-run/config${more}`, entry, token);
  const accepted = await dryRun(splitter('front', 'hidden'));
  assert.deepEqual(accepted, { Refused: '', Entry: splitter('front', 'hidden'), Warnings: [] });
  const written = await agent.send('PUT', 'config', splitter('front', 'plain'), token);
  assert.equal((await dryRun(splitter('front', 'plain'))).Refused, await written.text());
  assert.match(
    (await dryRun({ Kind: 'service-defaults', Name: 'front' }, '?cas=1')).Refused,
    /cas/,
  );
  await assert.rejects(dryRun(splitter('hidden', 'front')), / 403 /);
  assert.deepEqual(await agent.get('config/service-splitter'), []);
});

test('the form for HTTP rules orders them, and keeps what it does not know', async (t) => {
  const JWT = { Providers: [{ Name: 'okta' }] };
  const admin = { Action: 'allow', HTTP: { PathExact: '/admin' }, JWT };
  await agent.put('config', { Kind: 'service-defaults', Name: 'orders', Protocol: 'http' });
  await agent.put('config', {
    Kind: 'service-intentions',
    Name: 'orders',
    Meta: { owner: 'sales' },
    Sources: [{ Name: 'web', Description: 'the shop', Permissions: [admin] }],
  });
  const page = await tab(t, 'intentions?search=orders');
  await page.press('HTTP rules');
  await page.press('Add rule');
  const rule = page.getByRole('group', { name: 'Rule 2' });
  await rule.getByLabel('Path', { exact: true }).fill('orders/');
  await rule.getByLabel('POST').check();
  await rule.getByRole('button', { name: 'Add header' }).click();
  await rule.getByLabel('Header').fill('x-debug');
  await rule.getByLabel('Test').selectOption('Present');
  await rule.getByLabel('invert').check();
  await page.press('Review');
  await page.sees("doesn't start with '/'");
  await assertSound(page);
  await rule.getByLabel('Path', { exact: true }).fill('/orders/');
  await rule.getByRole('button', { name: 'Move up' }).click();

  await agent.put('connect/intentions/exact?source=batch&destination=orders', { Action: 'deny' });
  const expected = await agent.get('config/service-intentions/orders');
  await page.reload();
  await page.press('Review');
  await page.sees('cannot verify a JWT');
  await page.press('Save');
  await page.sees('POST · path starts with /orders/ · not: x-debug is present');
  const Header = [{ Name: 'x-debug', Present: true, Invert: true }];
  const HTTP = { PathPrefix: '/orders/', Methods: ['POST'], Header };
  expected.Sources[0].Permissions = [{ Action: 'deny', HTTP }, admin];
  const { Sources, Meta } = await agent.get('config/service-intentions/orders');
  assert.deepEqual([Sources, Meta], [expected.Sources, expected.Meta]);
});
