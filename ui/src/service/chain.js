// Turns the graph of a discovery chain into the tree that a request passes through.

/** @param {Chain} chain @param {string} id @returns {RouteTarget} */
function targetOf(chain, id) {
  const { Service, ServiceSubset, Datacenter, Peer, Subset, External } = chain.Targets[id];
  return {
    service: Service,
    subset: ServiceSubset ?? '',
    datacenter: Datacenter === chain.Datacenter ? '' : Datacenter,
    peer: Peer ?? '',
    filter: Subset?.Filter ?? '',
    onlyPassing: !!Subset?.OnlyPassing,
    isExternal: !!External,
  };
}

/** The chain has only the end of a redirect, so that shows as another service than was asked for.
 * @param {Chain} chain @param {string} node A resolver.
 * @param {{asked?: string, percent: number}} way @returns {RouteBranch} */
function branchOf(chain, node, { asked, percent }) {
  const { Resolver, LoadBalancer } = chain.Nodes[node];
  const target = targetOf(chain, Resolver.Target);
  const isRedirected = target.service !== asked || target.datacenter || target.peer;
  return {
    percent,
    redirectedFrom: (isRedirected && asked) || '',
    target,
    failover: (Resolver.Failover?.Targets ?? []).map((id) => targetOf(chain, id)),
    policy: LoadBalancer?.Policy ?? '',
  };
}

/** @param {Chain} chain @param {string} node @param {ChainRoute['Definition']} [definition]
 * @returns {Route} */
function routeOf(chain, node, definition) {
  const service = definition?.Destination?.Service || chain.ServiceName;
  const { Splits } = chain.Nodes[node];
  // A split without a service may be that of an inner splitter, which the chain does not name.
  const branches = Splits?.map(({ Definition, Weight = 0, NextNode }) =>
    branchOf(chain, NextNode, { asked: Definition?.Service, percent: Weight }),
  );
  return {
    definition,
    splitter: Splits ? service : '',
    branches: branches ?? [branchOf(chain, node, { asked: service, percent: 100 })],
  };
}

/** The last route takes all other requests. Without a router, it is the only one.
 * @param {Chain} chain */
export function routesOf(chain) {
  const { Routes } = chain.Nodes[chain.StartNode];
  return (
    Routes?.map((route) => routeOf(chain, route.NextNode, route.Definition)) ?? [
      routeOf(chain, chain.StartNode),
    ]
  );
}

/** The kinds of the service's own entries that certainly exist. @param {Chain} chain */
export function entryKinds(chain) {
  const last = routesOf(chain).at(-1);
  const isOwnResolver = (/** @type {ChainNode} */ { Resolver }) =>
    Resolver && !Resolver.Default && chain.Targets[Resolver.Target].Service === chain.ServiceName;
  return {
    hasRouter: !!last?.definition,
    hasSplitter: !!last?.splitter,
    hasResolver:
      Object.values(chain.Nodes).some(isOwnResolver) ||
      !!last?.branches.some((branch) => branch.redirectedFrom === chain.ServiceName),
  };
}

/** All subsets that a resolver defines. @param {ResolverEntry} resolver @returns {RouteTarget[]} */
export const subsetsOf = ({ Name, Subsets = {} }) =>
  Object.entries(Subsets).map(([subset, { Filter = '', OnlyPassing = false }]) => ({
    service: Name,
    subset,
    datacenter: '',
    peer: '',
    filter: Filter,
    onlyPassing: OnlyPassing,
    isExternal: false,
  }));

/** A splitter that is not stored yet, and changes nothing: the default subset gets all requests.
 * @param {ResolverEntry} resolver @returns {SplitterEntry | undefined} */
export function firstSplitter({ Name, Subsets = {}, DefaultSubset, Redirect }) {
  if (!DefaultSubset || Redirect) return undefined;
  const Splits = Object.keys(Subsets).map((ServiceSubset) => ({
    Weight: ServiceSubset === DefaultSubset ? 100 : 0,
    ServiceSubset,
  }));
  return { Kind: 'service-splitter', Name, Splits, ModifyIndex: 0 };
}
