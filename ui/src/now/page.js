// What is wrong, as the servers see it, the worst first; and the size of the datacenter.
import { token } from '../api.js';
import { RunningPushes } from '../keys/applied.js';
import { LatestChanges } from '../keys/versions.js';
import { html } from '../lib.js';
import { hasLeader, useLive } from '../live.js';
import { failingServices } from '../outcomes/failing.js';
import { Head, note, refusal } from '../parts/basics.js';
import { pendingPath } from '../parts/pending.js';
import { sum, useKeptFocus } from '../parts/table.js';
import { may } from '../permissions.js';
import { link } from '../route.js';
import { number, t } from '../text.js';
import { KnownServices } from '../pages/lists.js';
import { lastBackup, tolerance } from '../pages/cluster.js';
import { Problems } from './problems.js';
import { UncheckedAreas } from './unchecked.js';

export function NowPage() {
  /** @type {Loaded<Diagnosis>[]} */
  const [loaded] = useLive(['status/problems']);
  useKeptFocus();
  const diagnosis = loaded.data;
  // Without servers, further requests would only occupy the browser's few connections.
  const hasServers = diagnosis?.Unchecked.every((gap) => gap.Reason !== 'no-servers');
  return html`
    <${Head}
      title=${headline(loaded)}
      note=${!!diagnosis?.Muted && t('{n} muted', { n: diagnosis.Muted })}
    />
    ${refusal(loaded)}
    ${
      hasServers &&
      html`
        <${RunningPushes} prefix="" />
      `
    }
    ${
      diagnosis &&
      html`
        <${Problems} diagnosis=${diagnosis} />
        <${UncheckedAreas} gaps=${[...diagnosis.Unchecked, ...(diagnosis.Caveats ?? [])]} />
      `
    }
    <${KnownServices} />
    ${
      hasServers &&
      html`
        <${Tiles} diagnosis=${diagnosis} />
        <${LatestChanges} key=${token.value} />
      `
    }
  `;
}

/** An old diagnosis is not good news. @param {Loaded<Diagnosis>} loaded */
function headline({ data, error }) {
  const n = data ? data.Total - (data.Muted ?? 0) : 0;
  if (n > 0) return t('{n} thing needs you|{n} things need you', { n });
  if (!data || error) return t('Now');
  return data.Status === 'well' ? t('All is well') : t('Not everything could be checked');
}

/** @param {{diagnosis: Diagnosis}} props */
function Tiles({ diagnosis }) {
  const isOperator = may('operator:read');
  const [services, nodes, servers, backup] = useLive(
    [
      // Without a leader, the catalog does not learn of failures.
      hasLeader.value && 'list/services?fold&limit=1',
      hasLeader.value && 'list/nodes?limit=1',
      isOperator && 'operator/autopilot/state',
      isOperator && 'operator/backup',
    ],
    false,
  );
  // Only the totals are shown, so one row is enough.
  const [pendingServices, pendingNodes] = useLive(
    [
      failingOf(services.data) > 0 && pendingPath('services', { fold: true }, 1),
      failingOf(nodes.data) > 0 && pendingPath('nodes', {}, 1),
    ],
    false,
  );
  return html`
    <ul class="tiles">
      ${services.data && tile(link('services'), t('Services'), services.data, pendingServices.data, failingServices(diagnosis).size)}
      ${nodes.data && tile(link('nodes'), t('Nodes'), nodes.data, pendingNodes.data)}
      ${
        servers.data &&
        html`
          <li>
            <a href=${link('cluster')}>${t('Servers')}</a>
            <b>${Object.keys(servers.data.Servers).length}</b>
            ${!servers.error && tolerance(servers.data)}
          </li>
        `
      }
      ${
        backup.data !== undefined &&
        html`
          <li>
            <a href=${link('cluster')}>${t('Backups')}</a>
            ${lastBackup(backup.data)}
          </li>
        `
      }
    </ul>
  `;
}

/** @param {Page<unknown> | undefined} page */
const failingOf = (page) => (page ? page.Counts.Warning + page.Counts.Critical : 0);

/** None if the token may read no row. The two pages may be of different ages.
 * @param {string} href @param {string} title @param {Page<unknown>} all
 * @param {Page<unknown> | undefined} pending */
const tile = (href, title, all, pending, withFailingRequests = 0) =>
  sum(all.Counts) > 0 &&
  html`
    <li>
      <a href=${href}>${title}</a>
      <b>${number(sum(all.Counts))}</b>
      ${t('{n} with failing checks', { n: Math.max(0, failingOf(all) - (pending?.Total ?? 0)) })}
      ${note(withFailingRequests > 0 && t('{n} with failing requests', { n: withFailingRequests }))}
    </li>
  `;
