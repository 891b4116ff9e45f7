// The page Now: muting, and the wording of problems from other releases.
import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { Agent } from './agents.js';
import { assertSound, launch, open } from './browser.js';

const [browser, agent] = await Promise.all([launch(), Agent.start('dev').then((it) => it.ready())]);
after(() => browser.close());
await agent.register('web', { status: 'critical', output: 'no database' });

async function tab(t, path, options) {
  const page = await open(browser, agent, `dc1/${path}`, options);
  t.after(() => page.release());
  page.headline = (name) => page.getByRole('heading', { level: 1, name }).waitFor();
  return page;
}

test('a muted problem stays visible, and does not count for the verdict', async (t) => {
  const page = await tab(t, '');
  await page.headline('1 thing needs you');
  await page.press('Mute');
  await page.getByLabel('Reason').fill('moving <b>it</b>');
  await page.getByLabel('Ends').selectOption('4');
  await assertSound(page);
  await page.press('Mute', 'dialog');
  await page.headline('All is well');
  const entry = page.locator('[data-id="service-failing/web"]');
  assert.match(await entry.innerText(), /muted[^]*no healthy instance[^]*moving <b>it<\/b>/);
  assert.equal(await page.locator('.problems .critical').count(), 0);
  await page.sees('1 muted');
  await assertSound(page);
  const [{ Since, Until }] = await agent.get('status/mutes');
  assert.equal(Date.parse(Until) - Date.parse(Since), 4 * 3_600_000);

  await page.press('Unmute');
  await page.press('Unmute', 'dialog');
  await page.headline('1 thing needs you');
});

test('ending the mute of a whole kind needs a second answer', async (t) => {
  await agent.put('status/mute?id=service-failing', { Reason: 'drill', Duration: '1h' });
  const page = await tab(t, '');
  await page.press('Unmute');
  await page.press('Unmute', 'dialog');
  await page.sees('Unmute all problems of the kind service-failing?');
  assert.equal((await agent.get('status/mutes')).length, 1);
  await page.press('Unmute all', 'dialog');
  await page.headline('1 thing needs you');
});

test('a cause is translated by its code, and stays English without a known one', async (t) => {
  const page = await tab(t, 'missing', { locale: 'zh-CN' });
  const diagnosis = await agent.get('status/problems');
  const words = { Cause: 'the moon is full', NextStep: 'Wait for the night.' };
  const problem = (ID, more) => ({ ...diagnosis.Problems[0], ID, ...words, ...more });
  const Problems = [
    problem('known', { Reason: { Code: 'disk-full' }, Error: 'no space <left>' }),
    problem('older', { Reason: undefined }),
    problem('newer', { Reason: { Code: 'moon-phase' } }),
  ];
  await page.route('**/v1/status/problems*', (route) =>
    route.fulfill({ json: { ...diagnosis, Total: 3, Problems } }),
  );
  await page.navigate('dc1/');
  const textOf = (id) => page.locator(`[data-id=${id}]`).innerText();
  assert.match(await textOf('known'), /磁盘已满或将满[^]*no space <left>/);
  assert.doesNotMatch(await textOf('known'), /moon|night/);
  for (const id of ['older', 'newer'])
    assert.match(await textOf(id), /the moon is full[^]*Wait for the night\./);
});
