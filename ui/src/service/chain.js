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
    isNamed: !!asked,
    redirectedFrom: (isRedirected && asked) || '',
    target,
    failover: (Resolver.Failover?.Targets ?? []).map((id) => targetOf(chain, id)),
    policy: LoadBalancer?.Policy ?? '',
  };
}

/** @param {Chain} chain
 * @param {{node: string, definition?: ChainRoute['Definition'], splitters: SplitterEntry[]}} start
 * @returns {Route} */
function routeOf(chain, { node, definition, splitters }) {
  const service = definition?.Destination?.Service || chain.ServiceName;
  const { Splits } = chain.Nodes[node];
  const stored = splitters.find((entry) => entry.Name === service)?.Splits ?? [];
  // A split without a service may be that of an inner splitter, which the chain does not name.
  const isOuter = (/** @type {Split | undefined} */ split, /** @type {number} */ percent) =>
    stored.some(
      (it) => !it.Service && it.ServiceSubset === split?.ServiceSubset && it.Weight === percent,
    );
  const branches = Splits?.map(({ Definition, Weight = 0, NextNode }) => {
    const asked = Definition?.Service || (isOuter(Definition, Weight) ? service : undefined);
    return branchOf(chain, NextNode, { asked, percent: Weight });
  });
  return {
    definition,
    splitter: Splits ? service : '',
    branches: branches ?? [branchOf(chain, node, { asked: service, percent: 100 })],
  };
}

/** The last route is the service's default. Without a router, it is the only one.
 * @param {Chain} chain @param {SplitterEntry[]} splitters From `unclearSplitters`. */
export function routesOf(chain, splitters = []) {
  const { Routes } = chain.Nodes[chain.StartNode];
  return (
    Routes?.map(({ NextNode, Definition }) =>
      routeOf(chain, { node: NextNode, definition: Definition, splitters }),
    ) ?? [routeOf(chain, { node: chain.StartNode, splitters })]
  );
}

/** True if the target is a service of this name in the shown datacenter.
 * @param {RouteTarget} target @param {string} name */
export const isLocal = ({ service, datacenter, peer }, name) =>
  service === name && !datacenter && !peer;

/** The services with a split that ends elsewhere without naming a service. Only their stored
 * splitters tell a redirect from an inner splitter. @param {Chain} chain */
export function unclearSplitters(chain) {
  const unclear = routesOf(chain).filter(({ splitter, branches }) =>
    branches.some((branch) => !branch.isNamed && !isLocal(branch.target, splitter)),
  );
  return [...new Set(unclear.map((route) => route.splitter))];
}

/** @param {Route} route */
function takesAll({ definition }) {
  const {
    PathPrefix = '/',
    PathExact,
    PathRegex,
    Methods,
    Header,
    QueryParam,
  } = definition?.Match?.HTTP ?? {};
  const lists = [Methods, Header, QueryParam];
  return PathPrefix === '/' && !PathExact && !PathRegex && !lists.some((list) => list?.length);
}

/** The routes up to the first one that takes all requests. @param {Route[]} routes */
export const reachable = (routes) => routes.slice(0, routes.findIndex(takesAll) + 1);

/** How many of the requests for a service its routes lead to other services or datacenters.
 * @param {Chain} chain */
export function routedAway(chain) {
  const staying = reachable(routesOf(chain))
    .flatMap((route) => route.branches)
    .filter((branch) => branch.percent > 0)
    .map((branch) => isLocal(branch.target, chain.ServiceName));
  if (!staying.includes(false)) return 'none';
  return staying.includes(true) ? 'some' : 'all';
}

/** The kinds of the service's own entries that certainly exist.
 * @param {Chain} chain @param {Route[]} routes */
export function entryKinds(chain, routes) {
  const last = routes.at(-1);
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
