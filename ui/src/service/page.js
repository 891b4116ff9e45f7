// One service: its instances, who calls it, where its requests go, and who may call it.
import { get, inDatacenter } from '../api.js';
import { closedNotices, servedRoutes, useFrontDoors, warningNotices } from '../front-door/doors.js';
import { html, useEffect, useState } from '../lib.js';
import { useLive } from '../live.js';
import { ServicePlot } from '../pages/trends.js';
import {
  Copy,
  Head,
  dashboard,
  loginHint,
  neutral,
  note,
  refusal,
  state,
} from '../parts/basics.js';
import { pendingPath, usePendingChecks } from '../parts/pending.js';
import { Field, PAGE_ROWS, offset, pager, share, sum, useKeptFocus } from '../parts/table.js';
import { lacks } from '../permissions.js';
import {
  isAway,
  named,
  param,
  query,
  route,
  serviceLink,
  settings,
  shownDatacenter,
} from '../route.js';
import { relative, rich, seconds, t, user } from '../text.js';
import { failingCalls } from './calls.js';
import {
  checksOf,
  hasFailingSidecar,
  instanceList,
  isPending,
  isUnchecked,
  statusOf,
} from './instances.js';
import { isInMesh, meshSections, outsideMesh, useHiddenSidecars, useMesh } from './mesh.js';
import { failingRequests, hasFailingLookups, recentRequests, serviceRoutes } from './requests.js';

/** Many people keep this page open, and the routes of a service rarely change. */
const ROUTES_PACE_MS = 15_000;

/** @param {{name: string}} props */
export function ServicePage({ name }) {
  // Consul's link to an instance is services/NAME/instances/NODE/ID.
  const [, , node = param('node'), id = param('id')] = route.value.rest;
  const narrowed = { node, 'service-id': id, tag: param('tag'), fold: 1 };
  /** @type {[Loaded<Why>, Loaded<Page<Check>>] | Loaded<any>[]} */
  const [why, failing] = useLive(
    [
      named('agent/why/service', name, { ...narrowed, limit: PAGE_ROWS, offset: offset() || null }),
      `list/checks${query({ service: name, node, status: 'failing', limit: 2 * PAGE_ROWS })}`,
    ],
    true,
    { topic: `service:${name}` },
  );
  /** @type {Loaded<ActivityList>[]} */
  const [activity] = useLive([`status/activity${query({ service: name })}`], false);
  const routes = useFrontDoors(
    { service: name, limit: PAGE_ROWS },
    { isMain: false, paceMs: ROUTES_PACE_MS },
  );
  const doors = routes.data?.FrontDoors ?? [];
  const mesh = useMesh(name);
  useKeptFocus();
  const data = /** @type {Why | undefined} */ (why.data);
  const instances = data?.Instances ?? [];
  const isWhole = !node && !id && instances.length >= (data?.Total ?? 0);
  const pending = usePendingChecks(instances.flatMap(checksOf), { service: name, node }, instances);
  const counts = useCounts(name, why, isWhole, pending);
  const owner = instances.find((instance) => instance.SidecarOf)?.SidecarOf;

  const hasMesh = !owner && isInMesh(name, mesh, instances);
  const hidesSidecars = useHiddenSidecars(name, mesh, instances);
  const isRoute =
    !!data && !data.Known && !data.Removed && !why.isPartial && mesh.routedAway !== 'none';
  return html`
    <${Head} title=${name} note=${summary(counts, isWhole ? instances : [], pending)}>
      ${dashboard('service', name)}
      <${Field} name="tag" label=${t('Query with a tag')} />
    <//>
    ${refusal(why)} ${closedNotices(servedRoutes(doors))} ${warningNotices(doors)}
    ${failingRequests(activity.data)} ${failingCalls(name, mesh.traffic)}
    ${owner && sidecarNotice(owner)}
    ${isRoute ? routeNotice(mesh) : data && !data.Known && (why.isPartial ? hiddenNotice() : !mesh.isChainPending && unknown(name, data))}
    ${hidesSidecars && hiddenSidecarsNotice()} ${hasMesh && contents()}
    ${
      (node || id) &&
      html`
        <p><a href=${serviceLink(name)}>${t('Show all instances')}</a></p>
      `
    }
    ${data && instanceList({ service: name, why: data, at: why.at ?? 0, failing: failing.data?.Rows ?? [], pending, failsInDns: hasFailingLookups(activity.data) })}
    ${data && pager(data.Total, instances.length)}
    ${instances.length > 0 && note(why.isPartial && t('Access control hides some instances.'))}
    ${instances.length > 0 && note(!isAway && lacks('agent:read') && t('To see its load balancers, you need agent:read.'))}
    ${note(data?.SidecarsUnknown && t('Its sidecars could not be read, and are not counted.'))}
    ${data && !owner && recentRequests(activity)} ${serviceRoutes(doors)}
    ${note(!!routes.data?.Errors?.length && t('Some front doors could not be asked for their routes.'))}
    ${data && hasMesh && meshSections(name, mesh, isRoute)}
    ${
      data &&
      !isRoute &&
      html`
        <${ServicePlot} name=${name} />
        ${note(instances.some((instance) => hasFailingSidecar(instance, pending)) && t('The plot counts the checks of the instances, and not those of their sidecars.'))}
      `
    }
    ${data?.Known && !hasMesh && !owner && name !== 'consul' && outsideMesh(name, mesh)}
    ${!isRoute && commands(name)}
  `;
}

/** `Pending` is the part of `Critical` whose checks have not run yet.
 * @typedef {Counts & {Pending: number}} InstanceCounts */

/** The heading must not contradict the rows. So it counts them if they are all on the page, and
 * otherwise asks again with each of their updates.
 * @param {string} name @param {Loaded<Why>} why @param {boolean} isWhole
 * @param {import('../parts/pending.js').PendingChecks} pending
 * @returns {InstanceCounts | undefined} */
function useCounts(name, { data, at }, isWhole, pending) {
  const [counts, setCounts] = useState(/** @type {InstanceCounts | undefined} */ (undefined));
  useEffect(() => {
    if (!data || isWhole) return undefined;
    let isWanted = true;
    // A folded list has no row for sidecars.
    const fold = !data.Instances.some((instance) => instance.SidecarOf);
    readCounts(name, fold)
      .catch(() => undefined)
      .then((latest) => isWanted && setCounts(latest));
    return () => {
      isWanted = false;
    };
  }, [at, isWhole]);
  if (!data || !isWhole) return data && counts;
  const count = (/** @type {Health} */ status) =>
    data.Instances.filter((instance) => statusOf(instance) === status).length;
  return {
    Passing: count('passing'),
    Warning: count('warning'),
    Critical: count('critical'),
    Pending: data.Instances.filter((instance) => isPending(instance, pending)).length,
  };
}

/** @param {string} service @param {boolean} fold @returns {Promise<InstanceCounts | undefined>} */
async function readCounts(service, fold) {
  /** @type {Page<Service>} */
  const { Rows } = await get(`list/services${query({ service, fold, stale: 1 })}`);
  const counts = Rows[0]?.Instances;
  if (!counts) return undefined;
  if (counts.Critical === 0) return { ...counts, Pending: 0 };
  // Older servers cannot select pending instances.
  const pending = await get(pendingPath('instances', { service, stale: 1 }, 0)).catch(() => null);
  return { ...counts, Pending: Math.min(counts.Critical, pending?.Total ?? 0) };
}

/** @param {InstanceCounts | undefined} counts @param {WhyInstance[]} instances
 * @param {import('../parts/pending.js').PendingChecks} pending */
function summary(counts, instances, pending) {
  if (!counts || !sum(counts)) return null;
  const n = instances.filter((instance) => hasFailingSidecar(instance, pending)).length;
  const unchecked = instances.filter(isUnchecked).length;
  const waiting = counts.Pending;
  return html`
    <span class="service-summary">
      <span>
        ${t('{n} of {total} instances pass', { n: counts.Passing, total: sum(counts) })}${share(counts, unchecked, waiting)}
      </span>
      ${unchecked > 0 && neutral(t('{n} not checked', { n: unchecked }))}
      ${waiting > 0 && neutral(t('{n} not run yet', { n: waiting }))}
      ${counts.Warning > 0 && state('warning', t('{n} with a warning', { n: counts.Warning }))}
      ${n > 0 && state('critical', t('{n} sidecar fails|{n} sidecars fail', { n }))}
    </span>
  `;
}

/** Many instances push the other sections out of sight. */
const contents = () => html`
  <nav class="contents" aria-label=${t('On this page')}>
    <a href="#calls">${t('Calls')}</a>
    <a href="#routing">${t('Routing')}</a>
    <a href="#intentions">${t('Intentions')}</a>
  </nav>
`;

/** @param {string} service */
const sidecarNotice = (service) => html`
  <div class="notice">
    <p>
      ${rich(
        'These are the sidecars of {service}. Its page shows the calls, routing and intentions.',
        {
          service: html`
            <a href=${serviceLink(service)}>${user(service)}</a>
          `,
        },
      )}
    </p>
  </div>
`;

/** @param {ServiceMesh} mesh */
const routeNotice = ({ routedAway }) => html`
  <div class="notice">
    <p>
      ${t('This name is a route in the mesh. It has no instances of its own, and is not in DNS.')}
    </p>
    ${note(routedAway === 'some' && t('Some requests are routed to the name itself, where they find no instance.'))}
  </div>
`;

const hiddenSidecarsNotice = () => html`
  <div class="notice">
    <p>
      ${t('Access control may hide sidecars of this service, and the health below leaves them out. To see a sidecar, you need service:read on its own name.')}
    </p>
    ${loginHint()}
  </div>
`;

const hiddenNotice = () => html`
  <div class="notice">
    <p>${t('You may read no instance of this service. That needs node:read on its nodes.')}</p>
    ${loginHint()}
  </div>
`;

/** @param {string} name @param {Why} why */
const unknown = (name, { Nearest, Removed }) => html`
  <div class="notice warning">
    <p>${t('No instance is registered under this name, so it is not in DNS.')}</p>
    ${
      Removed &&
      html`
        <p>
          ${rich('{id} was removed {when}: its check {check} was critical for too long.', {
            id: user(Removed.ID),
            check: user(Removed.CheckID),
            when: relative(-seconds(Removed.Ago)),
          })}
        </p>
      `
    }
    ${
      Nearest.length > 0 &&
      html`
        <p>
          ${t('Similar names:')}${Nearest.map((it) => [
            ' ',
            html`
              <a href=${serviceLink(it)}>${user(it)}</a>
            `,
          ])}
        </p>
      `
    }
    ${loginHint()}
    <p>${t('To register an instance:')}</p>
    <${Copy} text=${`tribune services register -name=${quoted(name)} -port=8080`} />
  </div>
`;

/** One word for a shell. @param {string} text */
const quoted = (text) =>
  /^[\w.][\w.-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;

/** @param {string} name */
function commands(name) {
  const tag = param('tag');
  const host = location.hostname.replace(/[[\]]/g, '');
  const dnsName = quoted(
    [tag, name, 'service', isAway && shownDatacenter, settings.domain].filter(Boolean).join('.'),
  );
  const path = `health/service/${encodeURIComponent(name)}${query({ passing: 'true', tag })}`;
  const url = location.origin + settings.api + inDatacenter(path);
  const header = settings.hasAcl ? ' -H "X-Consul-Token: $CONSUL_HTTP_TOKEN"' : '';
  return html`
    <h2>${t('Ask as a client does')}</h2>
    ${
      settings.dnsPort > 0 &&
      html`
        <${Copy}
          text=${`dig @${host} -p ${settings.dnsPort} ${/^'[-+@]/.test(dnsName) ? '-q ' : ''}${dnsName} SRV`}
        />
      `
    }
    <${Copy} text=${`curl${header} ${quoted(url)}`} />
  `;
}
