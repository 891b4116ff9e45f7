// Pictures of every page with invented data, in three widths, both themes and both languages.
// Usage: npm run pictures -- FOLDER [PATTERN]. The pattern selects pictures by their names, such as
// mesh-390-dark-zh. With HOSTILE=1, the data has long names and hostile texts.
import { join } from 'node:path';

import { launch, open } from '../browser.js';
import { EMPTY_VISITS, HOSTILE_NAMES, PLAIN_NAMES, show, startSite, visitsOf } from './visits.js';

const [folder, pattern = ''] = process.argv.slice(2);
const names = process.env.HOSTILE ? HOSTILE_NAMES : PLAIN_NAMES;
const [browser, { agent, empty }] = await Promise.all([
  launch({ isLikeUsers: true }),
  startSite(names),
]);

async function takePictures(server, datacenter, visits, locale) {
  const page = await open(browser, server, '', { token: server.token, locale });
  for (const [name, visit] of Object.entries(visits)) {
    const pictures = [1400, 900, 390]
      .flatMap((width) => ['light', 'dark'].map((colorScheme) => ({ width, colorScheme })))
      .map((look) => ({ ...look, file: `${name}-${look.width}-${look.colorScheme}-${locale}.png` }))
      .filter(({ file }) => file.match(pattern));
    if (pictures.length) await show(page, datacenter, visit);
    for (const { width, colorScheme, file } of pictures) {
      await page.emulateMedia({ colorScheme });
      await page.resize(width);
      await page.evaluate(() => scrollTo(0, 0));
      await page.screenshot({ path: join(folder, file), fullPage: true });
    }
  }
  await page.context().close();
}

for (const locale of ['en', 'zh']) {
  await takePictures(agent, names.datacenters[0], visitsOf(names), locale);
  await takePictures(empty, names.datacenters[1], EMPTY_VISITS, locale);
}
await browser.close();
