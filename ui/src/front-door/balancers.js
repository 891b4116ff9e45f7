// The datacenter's front doors at a glance, and the load balancers of one agent: which instance
// gets requests, and why another gets none.
import { get } from '../api.js';
import { html, useEffect, useState } from '../lib.js';
import { useLive } from '../live.js';
import { Copy, Head, needs, nodeAnchor, refusal } from '../parts/basics.js';
import { Field, PAGE_ROWS, Table, offset, pager } from '../parts/table.js';
import { lacks, may } from '../permissions.js';
import { link, named, param, settings } from '../route.js';
import { clock, t, user } from '../text.js';
import { BalancedInstances, INSTANCE_ROWS_MAX } from './balanced.js';
import {
  ROUTES_PACE_MS,
  doorAddresses,
  doorKey,
  missingDoors,
  problemNotices,
  routeState,
  useFrontDoors,
} from './doors.js';

/** A front door may have thousands. */
const SERVICES_MAX = 50;
/** The service of a balancer that serves whichever one the host of a request names. */
const BY_HOST = '*';
/** The filter of the balancer that agents run without being configured to. */
const BUILT_IN_FILTER = '"load-balanced" in Service.Meta';
const BLOCK_EXAMPLE = 'load_balancer { service = "web" listen = ":8080" }';

/** @param {Balancer} listener */
const isConfigured = (listener) => listener.Filter !== BUILT_IN_FILTER;

/** A balancer that chooses by host has a table for a service only after a request for it.
 * @param {Balancer} listener */
function hostListener(listener) {
  const address = listener.Listen.replace(/^(0\.0\.0\.0|\[::\])(?=:)/, location.hostname);
  return html`
    <section key=${listener.Listen}>
      <h2>
        ${isConfigured(listener) ? t('Load balancer for any service') : t('Built-in load balancer')}
        ${' '}
        <span class="mono quiet">${listener.Listen}</span>
      </h2>
      ${
        !isConfigured(listener) &&
        html`
          <p>
            ${t('It serves each service that has the key “load-balanced” in its metadata.')}${' '}
            <a href=${link('services', { filter: BUILT_IN_FILTER })}>${t('Show these services')}</a>
          </p>
          <${Copy} text="tribune services register -name=web -port=8080 -meta=load-balanced=yes" />
        `
      }
      <p>${t('The host of a request names the service, which then appears on this page:')}</p>
      <${Copy} text="curl -H 'Host: web' http://${address}/" />
    </section>
  `;
}

/** @param {boolean} hasBuiltIn */
const howToConfigure = (hasBuiltIn) => html`
  <h2>${t('Add a load balancer')}</h2>
  <p>
    ${
      hasBuiltIn
        ? t('To give a service a port of its own, add this to the agent’s configuration:')
        : t('This agent runs none. Add this to the configuration of a client agent:')
    }
  </p>
  <${Copy} text=${BLOCK_EXAMPLE} />
`;

/** @returns {Column<FrontDoor>[]} */
const doorColumns = () => [
  { title: t('node'), cell: (door) => nodeAnchor(door.Node) },
  { title: t('address'), cell: (door) => user(doorAddresses(door)) },
  { title: t('routes'), cell: (door) => String(door.RouteCount) },
  {
    title: t('last minute'),
    // A route that has not been loaded may be failing.
    cell: ({ Routes, RouteCount }) => Routes.length === RouteCount && routeState(Routes),
  },
];

/** The front doors of the whole datacenter, which most agents do not run themselves. */
function FrontDoorOverview() {
  const loaded = useFrontDoors({ limit: PAGE_ROWS }, { isMain: false, paceMs: ROUTES_PACE_MS });
  const doors = loaded.data?.FrontDoors ?? [];
  if (doors.length === 0 && !loaded.data?.Errors?.length) return null;
  return html`
    <section>
      <h2>${t('Front doors')}</h2>
      ${missingDoors(loaded)} ${doors.map(problemNotices)}
      ${
        doors.length > 0 &&
        html`
          <${Table} rows=${doors} columns=${doorColumns()} id=${doorKey} />
          <p><a href=${link('balancers/routes')}>${t('All routes')}</a></p>
        `
      }
    </section>
  `;
}

/** @param {'' | 'routes'} current */
export const balancerTabs = (current) => html`
  <nav class="tabs" aria-label=${t('Load balancers')}>
    <a href=${link('balancers')} aria-current=${!current && 'true'}>${t('instances')}</a>
    <a href=${link('balancers/routes')} aria-current=${!!current && 'true'}>${t('routes')}</a>
  </nav>
`;

export function BalancersPage() {
  const node = param('node') === settings.node ? '' : param('node');
  const isOwn = !node && may('agent:read');
  /** @type {Loaded<Balancer[]>[]} */
  const [own, listeners] = useLive([
    isOwn && 'agent/load-balancers',
    isOwn && 'agent/load-balancers?listeners',
  ]);
  // To ask another agent costs an event to all agents, so that is not repeated by itself.
  const [remote, setRemote] = useState(/** @type {Loaded<Balancer[]>} */ ({}));
  const load = () =>
    get(named('node/load-balancers', node))
      .then(
        (data) => ({ data, at: Date.now() }),
        (error) => ({ error }),
      )
      .then((loaded) => param('node') === node && setRemote(loaded));
  useEffect(() => {
    setRemote({});
    if (node) load();
  }, [node]);
  const { data, error, at = 0 } = /** @type {typeof remote} */ (node ? remote : own);
  const found = data?.filter((it) => it.Service.includes(param('search'))) ?? [];
  const shown = found.slice(0, SERVICES_MAX);
  const longest = Math.max(0, ...shown.map((it) => it.Instances.length));
  return html`
    <${Head}
      title=${t('Load balancers')}
      note=${[nodeAnchor(node || settings.node), node && data && `, ${clock(at)}`]}
    >
      ${
        node &&
        html`
          <button onClick=${load}>${t('Refresh')}</button>
        `
      }
      ${
        (param('search') || found.length > SERVICES_MAX) &&
        html`
          <${Field} name="search" label=${t('Search')} />
        `
      }
      <${Field} name="node" label=${t('On another node')} onEnter />
    <//>
    ${!node && balancerTabs('')} ${!node && lacks('agent:read') && needs('agent:read')}
    ${
      !node &&
      html`
        <${FrontDoorOverview} />
      `
    }
    ${refusal({ error })}
    ${
      data?.length === 0 &&
      node &&
      html`
        <p class="empty">${t('No load balancer of this node has had a request.')}</p>
      `
    }
    ${shown.map(
      (balancer) => html`
        <${BalancedInstances}
          key=${balancer.Listen + balancer.Service + balancer.Filter}
          balancer=${balancer}
          place=${balancer.Listen}
          at=${at}
          from=${offset()}
        />
      `,
    )}
    ${
      found.length > SERVICES_MAX &&
      html`
        <p class="quiet">${t('and {n} more', { n: found.length - SERVICES_MAX })}</p>
      `
    }
    ${pager(longest, Math.max(0, Math.min(INSTANCE_ROWS_MAX, longest - offset())))}
    ${listeners.data?.filter((it) => it.Service === BY_HOST).map(hostListener)}
    ${listeners.data && !listeners.data.some(isConfigured) && howToConfigure(listeners.data.length > 0)}
  `;
}
