// The part of a service's page that needs the mesh: calls, routing and intentions.
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { note, refusal } from '../parts/basics.js';
import { isAllowed, toRead } from '../permissions.js';
import { fitsPath, named, query, settings } from '../route.js';
import { rich, t } from '../text.js';
import { Calls, callsPerMinute, pairsOf } from './calls.js';
import { routedAway } from './chain.js';
import { fitsIntentions, intentionsOf } from './intentions.js';
import { code } from './matches.js';
import { Routing } from './routing.js';
import { sectionHead, unfitName } from './section.js';

/** Null until they are known. @param {string} name @returns {ServiceRights | null} */
function rightsOn(name) {
  const reads = isAllowed(toRead('service', name));
  const readsIntentions = isAllowed(toRead('intention', name));
  if (reads === undefined || readsIntentions === undefined) return null;
  return { reads, readsIntentions };
}

/** @param {string} name @returns {ServiceMesh} */
export function useMesh(name) {
  const isPossible = settings.hasMesh !== false;
  const rights = isPossible ? rightsOn(name) : null;
  const reads = isPossible && !!rights?.reads;
  const match = (/** @type {string} */ by) =>
    reads &&
    !!rights?.readsIntentions &&
    fitsIntentions(name) &&
    `connect/intentions/match${query({ by, name })}`;
  const [chain, traffic, inbound, outbound] = useLive(
    [
      reads && fitsPath(name) && named('discovery-chain', name),
      reads && `connect/traffic${query({ service: name })}`,
      match('destination'),
      match('source'),
    ],
    false,
  );
  const listed = (/** @type {Loaded<Record<string, Intention[]>>} */ loaded) => ({
    ...loaded,
    data: loaded.data && (Object.values(loaded.data)[0] ?? []),
  });
  const isChainPending =
    isPossible && (!rights || (reads && fitsPath(name) && !chain.data && !chain.error));
  return {
    isChainPending,
    routedAway: chain.data ? routedAway(chain.data.Chain) : 'none',
    isOff: !isPossible,
    rights,
    chain: { ...chain, data: chain.data?.Chain },
    traffic,
    inbound: listed(inbound),
    outbound: listed(outbound),
  };
}

/** True if access control hides proxies of the service, which its instances do not tell.
 * @param {string} name @param {ServiceMesh} mesh @param {WhyInstance[]} instances */
export function useHiddenSidecars(name, { traffic }, instances) {
  const isPossible = !!traffic.isPartial && instances.some((it) => !it.Sidecar && !it.Kind);
  const [proxies] = useLive([isPossible && fitsPath(name) && named('health/connect', name)], false);
  return isPossible && (!fitsPath(name) || !!proxies.isPartial);
}

/** True if a proxy, a call, an entry or an intention concerns the service.
 * @param {string} name @param {ServiceMesh} mesh @param {WhyInstance[]} instances */
export function isInMesh(name, { isOff, chain, traffic, inbound, outbound }, instances) {
  const { callers, callees } = pairsOf(name, traffic.data);
  return (
    !isOff &&
    (instances.some((instance) => instance.Sidecar || instance.Kind) ||
      callers.length + callees.length > 0 ||
      (!!chain.data && !chain.data.Default) ||
      !!inbound.data?.some((intention) => intention.DestinationName !== '*') ||
      !!outbound.data?.some((intention) => intention.SourceName !== '*'))
  );
}

/** @param {string} name @param {ServiceMesh} mesh @param {boolean} isRoute */
export const meshSections = (name, mesh, isRoute) => html`
  <${Calls} service=${name} traffic=${mesh.traffic} isRoute=${isRoute} />
  ${
    mesh.chain.data
      ? html`
          <${Routing}
            chain=${mesh.chain.data}
            callsPerMinute=${callsPerMinute(name, mesh.traffic.data)}
          />
        `
      : [sectionHead({ id: 'routing', title: t('Routing') }), note(!fitsPath(name) && unfitName())]
  }
  ${refusal(mesh.chain)} ${intentionsOf(name, mesh)}
`;

/** Why the page has no calls, routing and intentions, once that is known.
 * @param {string} name @param {ServiceMesh} mesh */
export function outsideMesh(name, { isOff, chain, traffic }) {
  const hint = (/** @type {View} */ text) => html`
    <p class="quiet">${text}</p>
  `;
  const reason = () => {
    if (isOff)
      return hint(
        rich(
          'The mesh is off. With {setting} in the configuration of the agents, this page shows calls, routing and intentions.',
          { setting: code('connect { enabled = true }') },
        ),
      );

    if (chain.error || traffic.error) return refusal(chain.error ? chain : traffic);
    if (traffic.isPartial)
      return hint(t('No sidecar, call or route that this token may read was found.'));
    return (
      (chain.data || !fitsPath(name)) &&
      traffic.data &&
      hint(
        rich(
          'No sidecar, call or route was found. Add {block} to its registration to see its calls, routing and intentions here.',
          { block: code('connect { sidecar_service {} }') },
        ),
      )
    );
  };
  const content = reason();
  return content && [sectionHead({ id: 'mesh', title: t('Mesh') }), content];
}
