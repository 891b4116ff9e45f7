// The history of keys, undo, the nodes that have them, and pushes in steps.
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { ACL, Agent, folder, range, until } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const browser = await launch();
const sync = (name, more = '') =>
  `sync { prefix = "${name}/" folder = "${join(folder, name)}" ${more} }`;
const hcl = `${sync('app')}\n${sync('bad', 'check = ["false"]')}`;
const agent = await (await Agent.start('dev', { hcl })).ready();
after(() => browser.close());

async function tab(t, path, options, at = agent) {
  const page = await open(browser, at, path, options);
  t.after(() => page.release());
  return page;
}

const value = (key) => agent.get(`kv/${key}?raw`);
const edit = (Key, text) => ({ Key, Value: btoa(text) });
/** Waits until the comparison has these lines, removed and added. */
const compares = (page, ...lines) =>
  until(`the sides are ${lines}`, async () => {
    assert.deepEqual(await page.locator('.sides :is(del, ins)').allTextContents(), lines);
    return true;
  });

test('a reason shows in the history, any two versions compare, and undo loses nothing', async (t) => {
  for (const text of ['one', 'two']) await agent.put('kv/web/limit', text);
  const page = await tab(t, 'dc1/kv/web/limit/edit?mode=edit');
  await page.getByLabel('Value').fill('three');
  await page.press('Review');
  await page.getByLabel('Reason').fill('more <b>load</b> & users');
  await page.press('Save');
  await page.sees('Saved.');
  await page.follow('Now');
  await page.locator('tr', { hasText: 'more <b>load</b> & users' }).getByRole('link').click();
  await compares(page, 'two', 'three');
  await page.getByRole('radio', { name: 'left' }).last().check();
  await page.reload();
  await compares(page, 'one', 'three');
  await assertSound(page);

  await page.press('Undo the last change');
  await page.locator('dialog ins', { hasText: 'two' }).waitFor();
  await assertSound(page);
  await agent.put('kv/web/limit?reason=meanwhile', 'four');
  await page.press('Restore', 'dialog');
  await page.sees('Nothing was written');
  assert.equal(await value('web/limit'), 'four');
  await page.press('Cancel', 'dialog');
  await page.sees('meanwhile');
  await page.getByRole('button', { name: 'Restore' }).last().click();
  await page.press('Restore', 'dialog');
  await compares(page, 'four', 'one');
  assert.equal(await value('web/limit'), 'one');
});

test('the history shows flags and bursts, and an undo names locks and an earlier undo', async (t) => {
  await until('a burst is shortened', async () => {
    await agent.put('kv/busy/a', String(Math.random()));
    return (await agent.get('kv/busy/a?history')).some((version) => !version.Time);
  });
  const { ID } = await agent.put('session/create');
  await agent.put('kv/busy/b', 'same');
  await agent.put(`kv/busy/leader?acquire=${ID}`, 'mine');
  await agent.put('kv/busy/b?flags=42', 'same');
  const page = await tab(t, 'dc1/kv/busy/?mode=history');
  await page.sees('A burst of changes was shortened here.');
  await page.locator('.tag', { hasText: 'flags 42' }).waitFor();
  await page.press('Undo the last change');
  await page.locator('dialog').getByText('flags 42 → 0').waitFor();
  assert.equal(await page.locator('dialog .notice').count(), 0);
  await page.getByLabel('Reason').fill('my own reason');
  await page.press('Restore', 'dialog');
  await page.sees('my own reason');
  await page.press('Undo the last change');
  await page.sees('This reverts an undo.');
  await assertSound(page);
  await page.press('Cancel', 'dialog');
  await page.getByRole('button', { name: 'Restore' }).nth(2).click();
  await page.sees('Locks stay as they are: busy/leader');
});

test('a deletion with a reason is not taken for an undo', async (t) => {
  await agent.put('kv/gone/a', 'old');
  await agent.send('DELETE', 'kv/gone/a?reason=cleanup');
  const page = await tab(t, 'dc1/kv/gone/?mode=history');
  await page.press('Undo the last change');
  await page.getByLabel('Reason').waitFor();
  assert.equal(await page.locator('dialog .notice').count(), 0);
});

test('a push to a folder is one change, however many keys it has', async (t) => {
  await agent.put('kv/many/0?reason=first', 'old');
  const edits = range(150).map((n) => edit(`many/${n}`, 'new'));
  await agent.put('kv-push/many/', edits);
  const page = await tab(t, 'dc1/kv/many/', { viewport: { width: 390, height: 800 } });
  await page.follow('History');
  await page.sees('and 130 more');
  await assertSound(page);
  await page.follow('Older');
  await page.sees('first');
  await page.press('Restore');
  await page.press('Restore', 'dialog');
  await page.sees('undo to index');
  assert.deepEqual([await agent.get('kv/many/?keys'), await value('many/0')], [['many/0'], 'old']);
});

test('nodes show their errors, and a push in steps is followed and stopped', async (t) => {
  await Promise.all([agent.put('kv/app/a', 'old'), agent.put('kv/bad/a', '1')]);
  const page = await tab(t, 'dc1/kv/bad/?mode=applied');
  await page.sees('the check failed');
  await page.visit('dc1/kv/app/?mode=applied');
  await page.sees('1 of 1 nodes has it');
  await page.follow('Now');
  await page.sees('cannot apply its configuration');
  const steps = new URLSearchParams({ to: 'Node == "dev"', hold: '10m', timeout: '20m' });
  const { Index } = await agent.put(`kv-push/app/?${steps}`, [edit('app/a', 'new')]);
  await page.follow(`Staged rollout ${Index}`);
  await page.sees(`+ push ${Index}`);
  await page.locator('.push').getByText('1 of 1 nodes has it').waitFor();
  await assertSound(page);
  await page.press('Stop and undo');
  await page.press('Stop and undo', 'dialog');
  await page.sees('it was stopped by hand');
  assert.equal(await value('app/a'), 'old');
  await page.visit('dc1/kv/app/?mode=history');
  await page.press('Undo the last change');
  await page.press('Restore', 'dialog');
  await page.sees('has already undone itself');
});

test('the editor releases in steps, and a deletion says how long the history stays', async (t) => {
  const page = await tab(t, 'dc1/kv/app/a/edit?mode=edit');
  await page.getByLabel('Value').fill('staged');
  await page.press('Review');
  await page.getByLabel('Staged rollout').check();
  await page.getByLabel('How long').fill('100ms');
  await assertSound(page);
  await page.press('Save');
  await page.sees('done · step 2 of 2');
  assert.equal(await value('app/a'), 'staged');

  await agent.put('kv-limits/app/?age=72h');
  await agent.put('kv/vault/a', '1');
  for (const [key, note] of [
    ['app/a', 'expire in 3 days'],
    ['vault/a', 'cannot be undone'],
  ]) {
    await page.visit(`dc1/kv/${key}/edit`);
    await page.press('Delete');
    await page.sees(note);
  }
});

test('pages stay usable after a refusal, and with an older agent', async (t) => {
  const guarded = await (await Agent.start('guarded', { hcl: ACL })).ready();
  const denied = await tab(t, 'dc1/kv/secret/edit?mode=history', {}, guarded);
  await denied.press('Continue without a token');
  await denied.sees('key:read');
  await denied.follow('Who has it');
  await denied.sees('Log in to see more');

  await agent.put('kv/plain', 'text');
  const page = await tab(t, 'dc1/services');
  // An older agent ignores the parameters, and does not know the route.
  await page.route(/\/v1\/kv\/.*\?(history|applied)/, (route) =>
    route.continue({ url: route.request().url().split('?')[0] }),
  );
  await page.route(/\/v1\/kv-push\//, (route) => route.fulfill({ status: 404, body: 'unknown' }));
  for (const path of ['plain/edit?mode=history', 'plain/edit?mode=applied', 'app/?mode=history']) {
    await page.visit(`dc1/kv/${path}`);
    await page.sees('an older version');
  }
  await agent.put('kv/bad/a', '1');
  await page.follow('Now');
  await page.sees('cannot apply its configuration');
  assert.equal(await page.getByRole('alert').count(), 0);
});
