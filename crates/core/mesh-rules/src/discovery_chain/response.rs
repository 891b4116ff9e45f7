//! A discovery chain as the API returns it: a graph of named nodes.
//!
//! A discovery chain says where the requests for a service go. A request passes an optional router
//! node, which picks a route, then an optional splitter node, which divides traffic by weight, and
//! ends at a resolver node, which names the target: the group of instances to call. Each node
//! refers to the next by its key, `type:name`.

use std::collections::BTreeMap;

use tribune_mesh_model::EntryTables;
use tribune_mesh_model::chain::{
    ApiChain, ApiFailover, ApiNode, ApiResolver, ApiRoute, ApiSplit, ApiTarget, ChainOverrides,
    NodeType,
};
use tribune_mesh_model::codec::{Field as _, Nanos, Percent};
use tribune_mesh_model::entry::{
    Balancing, MeshGateway, ServiceDefaults, ServiceResolver, StoredEntries as _, TransparentProxy,
};
use tribune_ordering::CollectOrdered as _;

use super::{
    Chain, ChainError, ChainRequest, ChainRoute, ChainSplit, ChainTarget, compile, hundredths,
};
use crate::or;

/// The name of the only namespace, and of the only partition.
const DEFAULT: &str = "default";

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x100_0000_01b3;

/// Compiles a discovery chain, and converts it into the API's format. The virtual addresses are
/// left empty for the caller to fill in.
///
/// # Errors
/// Fails if the entries contradict each other, or if the chain exceeds a limit.
pub fn shown(
    entries: &EntryTables,
    request: &ChainRequest<'_>,
    trust_domain: &str,
) -> Result<ApiChain, ChainError> {
    let chain = compile(entries, request)?;
    let service = request.service;
    let mut graph = Graph {
        chain: &chain,
        nodes: BTreeMap::new(),
    };
    let start_node = graph.add_start(service);
    let only_resolves =
        !chain.has_router && chain.routes.iter().all(|route| route.splitter.is_none());
    let targets = chain.targets.iter().map(|(id, target)| {
        (
            id.clone(),
            convert_target(entries, &request.overrides, target, trust_domain),
        )
    });
    Ok(ApiChain {
        service_name: service.to_owned(),
        namespace: DEFAULT.to_owned(),
        partition: DEFAULT.to_owned(),
        datacenter: request.datacenter.to_owned(),
        customization_hash: customization_hash(&request.overrides),
        is_default: only_resolves
            && entries
                .find_or_empty::<ServiceResolver>(service)
                .is_default(),
        protocol: request.overrides.protocol.or(chain.protocol.into()),
        service_meta: entries.find_or_empty::<ServiceDefaults>(service).meta,
        start_node,
        nodes: graph.nodes,
        targets: targets.collect_map(),
        ..ApiChain::default()
    })
}

/// Hashes the overrides in the same way as Go's library `hashstructure`, or returns an empty string
/// if there are none. Consul puts this hash into the names of Envoy's clusters.
/// Source: recording discovery_chain/basic.
fn customization_hash(overrides: &ChainOverrides) -> String {
    if !overrides.is_set() {
        return String::new();
    }
    // In Go's `hashstructure`, the hash of a struct is the hash of its type's name, XORed with the
    // hash of each field. For the outer struct, which holds the three overrides, the name is hashed
    // as an empty string.
    let mode = fnv1(overrides.mesh_gateway.mode.as_str().as_bytes());
    let gateway = fnv1(b"MeshGatewayConfig") ^ hash_field(b"Mode", mode);
    let protocol = fnv1(overrides.protocol.as_str().as_bytes());
    let timeout = fnv1(&overrides.connect_timeout.0.to_le_bytes());
    let hash = fnv1(b"")
        ^ hash_field(b"OverrideMeshGateway", gateway)
        ^ hash_field(b"OverrideProtocol", protocol)
        ^ hash_field(b"OverrideConnectTimeout", timeout);
    format!("{hash:x}").chars().take(8).collect()
}

/// Hashes the name of a struct's field together with the hash of its value.
fn hash_field(name: &[u8], value_hash: u64) -> u64 {
    fnv1(
        [fnv1(name), value_hash]
            .map(u64::to_le_bytes)
            .as_flattened(),
    )
}

/// The 64-bit FNV-1 hash.
fn fnv1(bytes: &[u8]) -> u64 {
    let mut hash = FNV_OFFSET_BASIS;
    for byte in bytes {
        hash = hash.wrapping_mul(FNV_PRIME) ^ u64::from(*byte);
    }
    hash
}

/// Builds the nodes of a chain's response. Each `add` method returns the key of the node it adds.
struct Graph<'a> {
    chain: &'a Chain,
    nodes: BTreeMap<String, ApiNode>,
}

impl Graph<'_> {
    fn add(&mut self, node_type: NodeType, name: String, node: ApiNode) -> String {
        let key = format!("{node_type}:{name}");
        self.nodes.insert(
            key.clone(),
            ApiNode {
                node_type: node_type.into(),
                name,
                ..node
            },
        );
        key
    }

    /// Adds all nodes of the chain, and returns the key of the first: the router, or if there is
    /// none, the node that the chain's only route leads to.
    fn add_start(&mut self, service: &str) -> String {
        let mut routes = Vec::new();
        for route in &self.chain.routes {
            let next_node = self.add_route_destination(route);
            routes.push(ApiRoute {
                definition: route.definition.clone(),
                next_node,
            });
        }
        if !self.chain.has_router {
            return routes.pop().unwrap_or_default().next_node;
        }
        let name = format!("{service}.default.default");
        self.add(
            NodeType::Router,
            name,
            ApiNode {
                routes,
                ..ApiNode::default()
            },
        )
    }

    /// Adds the node that a route leads to, and returns its key.
    ///
    /// If a `service-splitter` entry applies, `route.splitter` names it, and the node is a splitter
    /// with one resolver for each split. Otherwise the route has a single split without a
    /// definition, and the node is that split's resolver.
    fn add_route_destination(&mut self, route: &ChainRoute) -> String {
        let mut node = ApiNode::default();
        for split in &route.splits {
            // `add_resolver` returns the key of the new resolver node. It returns `None` only for a
            // split without a target, which the chain compiler never produces.
            let next_node = self.add_resolver(split).unwrap_or_default();
            // Of nested splitters, the API shows only the definition in the innermost one.
            let Some(definition) = split.definitions.last().cloned() else {
                // No splitter applies, so the route leads straight to its only split's resolver.
                return next_node;
            };
            // A splitter node shows the first hash-based load balancing policy among its resolvers.
            if node.load_balancer.is_none() {
                let resolver_balancing = self
                    .nodes
                    .get(&next_node)
                    .and_then(|next| next.load_balancer.clone());
                node.load_balancer = resolver_balancing.filter(Balancing::uses_hash);
            }
            let weight = Percent::from_hundredths(hundredths(split.percent));
            node.splits.push(ApiSplit {
                definition,
                weight,
                next_node,
            });
        }
        let name = format!(
            "{}.default.default",
            route.splitter.as_deref().unwrap_or_default()
        );
        self.add(NodeType::Splitter, name, node)
    }

    /// Adds the resolver node for the first target of `split`. The compiler gives every split a
    /// target and lists it in the chain, so the result is never `None` for a compiled chain.
    fn add_resolver(&mut self, split: &ChainSplit) -> Option<String> {
        let (id, failover_ids) = split.targets.split_first()?;
        let ChainTarget {
            resolver,
            connect_timeout,
            ..
        } = self.chain.targets.get(id)?;
        let failover = if failover_ids.is_empty() {
            None
        } else {
            Some(ApiFailover {
                targets: failover_ids.to_vec(),
            })
        };
        let api_resolver = ApiResolver {
            connect_timeout: *connect_timeout,
            is_default: resolver.is_default(),
            request_timeout: Nanos(resolver.request_timeout),
            target: id.clone(),
            failover,
        };
        let load_balancer = resolver.load_balancer.clone();
        let node = ApiNode {
            resolver: Some(api_resolver),
            load_balancer,
            ..ApiNode::default()
        };
        Some(self.add(NodeType::Resolver, id.clone(), node))
    }
}

/// Converts a target into the API's format. Its settings come from the service's `service-defaults`
/// entry, and otherwise from the global `proxy-defaults` entry.
fn convert_target(
    entries: &EntryTables,
    overrides: &ChainOverrides,
    target: &ChainTarget,
    trust_domain: &str,
) -> ApiTarget {
    let defaults = entries.find_or_empty::<ServiceDefaults>(&target.service);
    let global = entries.proxy_defaults();
    let name = target.server_name() + trust_domain;
    let mut api_target = ApiTarget {
        connect_timeout: target.connect_timeout,
        id: target.id(),
        service: target.service.clone(),
        subset_name: target.subset.clone(),
        namespace: DEFAULT.to_owned(),
        partition: DEFAULT.to_owned(),
        datacenter: target.datacenter.clone(),
        peer: target.peer.clone(),
        subset: target.subset_definition(),
        is_external: !defaults.external_sni.is_empty(),
        sni: or(&defaults.external_sni, &name).to_owned(),
        name,
        ..ApiTarget::default()
    };
    if !api_target.is_external {
        let mode = defaults.mesh_gateway.mode.or(global.mesh_gateway.mode);
        api_target.mesh_gateway = MeshGateway {
            mode: overrides.mesh_gateway.mode.or(mode),
        };
        let dialed_directly =
            defaults.transparent_proxy.dialed_directly || global.transparent_proxy.dialed_directly;
        api_target.transparent_proxy = TransparentProxy {
            dialed_directly,
            ..Default::default()
        };
    }
    api_target
}
