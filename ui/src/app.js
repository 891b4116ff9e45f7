// The frame of every page: navigation, search, and how current the data is.
import { onlyAtHome, token } from './api.js';
import { html, render, useEffect, useLayoutEffect, useRef, useState } from './lib.js';
import { freshness, hasLeader, isPaused, useLive } from './live.js';
import { guideFor } from './manual.js';
import { MeshPage } from './mesh/page.js';
import { NowPage } from './now/page.js';
import { ClusterPage } from './pages/cluster.js';
import { NodesPage, ServicesPage } from './pages/lists.js';
import { Account, LoginFirst, LoginPage, finishSignOn } from './pages/login.js';
import { NodePage } from './pages/node.js';
import { Head, failure } from './parts/basics.js';
import { Away, Switcher, datacenters } from './parts/datacenter.js';
import { onDemand } from './parts/demand.js';
import { Dialogs } from './parts/dialog.js';
import { Help } from './parts/help.js';
import { loadPagePermissions } from './permissions.js';
import { isAway, link, param, route, settings, shownDatacenter } from './route.js';
import { Search } from './search.js';
import { ServicePage } from './service/page.js';
import { clock, isChinese, relative, switchLanguage, t } from './text.js';

/** Older data gets a warning. */
const OLD_SECONDS = 15;
/** How long the frame reports a change of server. */
const NOTICE_MS = 60_000;

const AccessPage = onDemand(async () => (await import('./pages/access.js')).AccessPage);
const BalancersSection = onDemand(
  async () => (await import('./front-door/page.js')).BalancersSection,
);
const ConfigPage = onDemand(async () => (await import('./mesh/config.js')).ConfigPage);
const DatacentersPage = onDemand(
  async () => (await import('./pages/datacenters.js')).DatacentersPage,
);
const KeysPage = onDemand(async () => (await import('./keys/page.js')).KeysPage);
const QueriesPage = onDemand(async () => (await import('./pages/queries.js')).QueriesPage);

/** The page of each section, for the name that follows it in the address. */
const PAGES = new Map(
  /** @type {[string, (name: string) => unknown][]} */ ([
    ['', () => NowPage],
    ['overview', (name) => (name === 'server-status' ? ClusterPage : NowPage)],
    ['services', (name) => (name ? ServicePage : ServicesPage)],
    ['nodes', (name) => (name ? NodePage : NodesPage)],
    ['kv', () => KeysPage],
    ['queries', () => QueriesPage],
    ['mesh', () => MeshPage],
    ['intentions', () => MeshPage],
    ['config', () => ConfigPage],
    ['balancers', () => BalancersSection],
    ['cluster', () => ClusterPage],
    ['datacenters', () => DatacentersPage],
    ['acls', () => AccessPage],
    ['login', () => LoginPage],
  ]),
);

/** The page for the address. `key` changes when it must start anew. */
function page() {
  const { datacenter, section, rest } = route.value;
  const name = param('name') || rest[0];
  const key = [token.value, section, section !== 'kv' && name].join();
  if (datacenter && datacenter.toLowerCase() !== shownDatacenter) return missing('');
  if (isAway && section === 'balancers') return missing(onlyAtHome(), t('Load balancers'));
  const component = PAGES.get(section)?.(name);
  if (!component) return missing('');
  const content = html`
    <${component} key=${key} name=${name} />
  `;
  // The agent's own datacenter answers these two pages.
  return isAway && !['datacenters', 'login'].includes(section)
    ? html`
        <${Away}>${content}<//>
      `
    : content;
}

/** @param {string} why */
const missing = (why, title = t('No such page')) => html`
  <${Head} title=${title} />
  <p>
    ${why}${' '}
    <a href=${link('')}>${t('Now')}</a>
  </p>
`;

function Freshness() {
  const [now, setNow] = useState(Date.now());
  useEffect(() => {
    setInterval(() => setNow(Date.now()), 1000);
  }, []);
  const { at, error } = freshness.value;
  const age = Math.max(0, now - at) / 1000;
  const isOld = at > 0 && (age > OLD_SECONDS || error);
  const text =
    at > 0 && (age < 2 ? t('Updated just now') : t('Updated {when}', { when: relative(-age) }));
  return html`
    <div class="freshness">
      <span class=${isOld ? 'state warning' : 'quiet'}>${text}</span>
      ${
        at > 0 &&
        html`
          <button
            class="plain"
            onClick=${() => {
              isPaused.value = !isPaused.value;
            }}
          >
            ${isPaused.value ? t('Resume') : t('Pause')}
          </button>
        `
      }
    </div>
  `;
}

/** What is wrong between this page and the leader. */
function Notices() {
  /** @type {Loaded<Connection>[]} */
  const [{ data, error }] = useLive(['status/connection'], false);
  useEffect(() => {
    hasLeader.value = isAway || !data || !!data.Leader;
  }, [data]);
  const last = useRef({ server: '', before: '', at: 0 });
  if (data?.Server && data.Server !== last.current.server) {
    last.current = { server: data.Server, before: last.current.server, at: Date.now() };
  }
  const { server, before, at } = last.current;
  const lost = freshness.value.error ?? error;
  if (lost?.status === 0) {
    return html`
      ${failure(lost)}
      <p class="notice">${t('The page keeps what it shows, and tries again.')}</p>
    `;
  }
  return html`
    <div role="status">
      ${
        data &&
        !data.Leader &&
        !isAway &&
        html`
          <p class="notice warning">
            ${t('This agent knows no leader. The data may be old, and changes fail.')}
          </p>
        `
      }
      ${
        before &&
        Date.now() - at < NOTICE_MS &&
        html`
          <p class="notice">
            ${t('At {time}, this agent switched from {before} to {server}.', { time: clock(at), before, server })}
          </p>
        `
      }
    </div>
  `;
}

function App() {
  const { section, rest } = route.value;
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  const isFirst = useRef(true);
  useEffect(loadPagePermissions, [token.value]);
  useLayoutEffect(() => {
    freshness.value = { at: 0 };
    isPaused.value = false;
    if (!isFirst.current && document.activeElement?.closest('.tree') === null) {
      main.current?.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    isFirst.current = false;
  }, [section, rest.join('/'), param('name'), param('key')]);
  const current = ['intentions', 'config'].includes(section) ? 'mesh' : section;
  const sections = [
    ['', t('Now')],
    ['services', t('Services')],
    ['mesh', t('Mesh')],
    ['nodes', t('Nodes')],
    ['kv', t('Keys')],
    ['queries', t('Queries')],
    ...(isAway ? [] : [['balancers', t('Load balancers')]]),
    ['cluster', t('Cluster')],
    ...(datacenters.value.length > 1 ? [['datacenters', t('Datacenters')]] : []),
    ['acls', t('Access')],
  ];
  return html`
    <header>
      <button class="skip" onClick=${() => main.current?.focus()}>${t('Skip to content')}</button>
      <div class="place">
        <a class="brand" href=${link('')}>Tribune</a>
        <${Switcher} />
      </div>
      <nav class="sections" aria-label=${t('Sections')}>
        ${sections.map(
          ([path, title]) => html`
            <a href=${link(path)} aria-current=${current === path && 'page'}>${title}</a>
          `,
        )}
      </nav>
      <${Search} />
      <div class="account">
        ${
          settings.hasAcl &&
          html`
            <${Account} key=${token.value} />
          `
        }
        <button class="plain" lang=${isChinese ? 'en' : 'zh-CN'} onClick=${switchLanguage}>
          ${isChinese ? 'English' : '中文'}
        </button>
      </div>
    </header>
    <main ref=${main} tabindex="-1">
      <${Freshness} />
      <${Notices} />
      <${LoginFirst} key=${token.value}>${page()}<//>
    </main>
    <footer>
      <${Help} label=${t('Help for this page')} page=${guideFor(section, rest[0])} />
    </footer>
    <${Dialogs} />
  `;
}

await finishSignOn();
render(
  html`
    <${App} />
  `,
  document.getElementById('app') ?? document.body,
);
