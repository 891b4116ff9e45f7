//! A discovery chain as the API returns it: a graph of named nodes.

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

const DEFAULT: &str = "default";

/// The chain without its virtual addresses.
///
/// # Errors
/// If the entries contradict each other.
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
            shown_target(entries, &request.overrides, target, trust_domain),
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

/// The overrides as Go's library `hashstructure` hashes them; empty without any. Consul puts it
/// into the names of Envoy's clusters. Source: recording discovery_chain/basic.
fn customization_hash(overrides: &ChainOverrides) -> String {
    if !overrides.is_set() {
        return String::new();
    }
    let field = |name: &[u8], value| fnv1([fnv1(name), value].map(u64::to_le_bytes).as_flattened());
    let mode = overrides.mesh_gateway.mode.as_str();
    let gateway = fnv1(b"MeshGatewayConfig") ^ field(b"Mode", fnv1(mode.as_bytes()));
    let hash = fnv1(b"")
        ^ field(b"OverrideMeshGateway", gateway)
        ^ field(
            b"OverrideProtocol",
            fnv1(overrides.protocol.as_str().as_bytes()),
        )
        ^ field(
            b"OverrideConnectTimeout",
            fnv1(&overrides.connect_timeout.0.to_le_bytes()),
        );
    format!("{hash:x}").chars().take(8).collect()
}

fn fnv1(bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| hash.wrapping_mul(0x100_0000_01b3) ^ u64::from(*byte);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, add)
}

/// Each of its functions returns the key of the node that it adds.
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

    fn add_start(&mut self, service: &str) -> String {
        let mut routes = Vec::new();
        for route in &self.chain.routes {
            let next_node = self.add_next(route);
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

    fn add_next(&mut self, route: &ChainRoute) -> String {
        let mut node = ApiNode::default();
        for split in &route.splits {
            let next_node = self.add_resolver(split).unwrap_or_default();
            let Some(definition) = split.definitions.last().cloned() else {
                return next_node;
            };
            // A splitter shows the first policy that hashes.
            if node.load_balancer.is_none() {
                let own = self
                    .nodes
                    .get(&next_node)
                    .and_then(|next| next.load_balancer.clone());
                node.load_balancer = own.filter(Balancing::uses_hash);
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

    fn add_resolver(&mut self, split: &ChainSplit) -> Option<String> {
        let (id, others) = split.targets.split_first()?;
        let ChainTarget {
            resolver,
            connect_timeout,
            ..
        } = self.chain.targets.get(id)?;
        let shown = ApiResolver {
            connect_timeout: *connect_timeout,
            is_default: resolver.is_default(),
            request_timeout: Nanos(resolver.request_timeout),
            target: id.clone(),
            failover: (!others.is_empty()).then(|| ApiFailover {
                targets: others.to_vec(),
            }),
        };
        let load_balancer = resolver.load_balancer.clone();
        let node = ApiNode {
            resolver: Some(shown),
            load_balancer,
            ..ApiNode::default()
        };
        Some(self.add(NodeType::Resolver, id.clone(), node))
    }
}

fn shown_target(
    entries: &EntryTables,
    overrides: &ChainOverrides,
    target: &ChainTarget,
    trust_domain: &str,
) -> ApiTarget {
    let own = entries.find_or_empty::<ServiceDefaults>(&target.service);
    let global = entries.proxy_defaults();
    let name = target.server_name() + trust_domain;
    let mut shown = ApiTarget {
        connect_timeout: target.connect_timeout,
        id: target.id(),
        service: target.service.clone(),
        subset_name: target.subset.clone(),
        namespace: DEFAULT.to_owned(),
        partition: DEFAULT.to_owned(),
        datacenter: target.datacenter.clone(),
        peer: target.peer.clone(),
        subset: target.subset_definition(),
        is_external: !own.external_sni.is_empty(),
        sni: or(&own.external_sni, &name).to_owned(),
        name,
        ..ApiTarget::default()
    };
    if !shown.is_external {
        let mode = own.mesh_gateway.mode.or(global.mesh_gateway.mode);
        shown.mesh_gateway = MeshGateway {
            mode: overrides.mesh_gateway.mode.or(mode),
        };
        let dialed_directly =
            own.transparent_proxy.dialed_directly || global.transparent_proxy.dialed_directly;
        shown.transparent_proxy = TransparentProxy {
            dialed_directly,
            ..Default::default()
        };
    }
    shown
}
