//! A discovery chain as Consul's agents read it: every field is present, and durations are numbers.
//! A discovery chain is the graph of routers, splitters and resolvers that leads calls for a
//! service to their targets. Each type here is converted from its counterpart in the HTTP API.
//!
//! Source: the recordings in `testdata/`, and the calls of Consul 1.8.7.

use serde::{Serialize, Serializer};
use tribune_api::duration::GoDuration;
use tribune_api::proxy;
use tribune_mesh_model::chain::{
    ApiChain, ApiFailover, ApiNode, ApiResolver, ApiRoute, ApiSplit, ApiTarget,
};
use tribune_mesh_model::codec::{DurationForm, Field};
use tribune_mesh_model::entry::{Balancing, StringMap};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ChainRow {
    service_name: String,
    namespace: String,
    partition: String,
    datacenter: String,
    customization_hash: String,
    default: bool,
    protocol: String,
    service_meta: StringMap,
    start_node: String,
    #[serde(serialize_with = "tribune_consul_wire::reply::as_map")]
    nodes: Vec<(String, ChainNode)>,
    #[serde(serialize_with = "tribune_consul_wire::reply::as_map")]
    targets: Vec<(String, ChainTarget)>,
    #[serde(rename = "AutoVirtualIPs")]
    auto_virtual_ips: Option<Vec<String>>,
    #[serde(rename = "ManualVirtualIPs")]
    manual_virtual_ips: Option<Vec<String>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChainNode {
    #[serde(rename = "Type")]
    node_type: String,
    name: String,
    routes: WithNanos<Vec<ApiRoute>>,
    splits: WithNanos<Vec<ApiSplit>>,
    resolver: Option<ChainResolver>,
    load_balancer: WithNanos<Option<Balancing>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChainResolver {
    default: bool,
    #[serde(serialize_with = "tribune_api::duration::json::as_nanos")]
    connect_timeout: GoDuration,
    #[serde(serialize_with = "tribune_api::duration::json::as_nanos")]
    request_timeout: GoDuration,
    target: String,
    failover: Option<ApiFailover>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChainTarget {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    service_subset: String,
    namespace: String,
    partition: String,
    datacenter: String,
    peer: String,
    mesh_gateway: proxy::MeshGateway,
    subset: ChainSubset,
    transparent_proxy: proxy::TransparentProxy,
    #[serde(serialize_with = "tribune_api::duration::json::as_nanos")]
    connect_timeout: GoDuration,
    external: bool,
    #[serde(rename = "SNI")]
    sni: String,
    name: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChainSubset {
    filter: String,
    only_passing: bool,
}

/// Serializes a part of a configuration entry as it appears in the entry, with durations as numbers
/// of nanoseconds.
struct WithNanos<T>(T);

impl<T: Field> Serialize for WithNanos<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.encode(DurationForm::Nanos).serialize(serializer)
    }
}

impl From<ApiChain> for ChainRow {
    fn from(chain: ApiChain) -> ChainRow {
        ChainRow {
            service_name: chain.service_name,
            namespace: chain.namespace,
            partition: chain.partition,
            datacenter: chain.datacenter,
            customization_hash: chain.customization_hash,
            default: chain.is_default,
            protocol: chain.protocol.to_string(),
            service_meta: chain.service_meta,
            start_node: chain.start_node,
            nodes: chain
                .nodes
                .into_iter()
                .map(|(key, node)| (key, node.into()))
                .collect(),
            targets: chain
                .targets
                .into_iter()
                .map(|(id, target)| (id, target.into()))
                .collect(),
            auto_virtual_ips: chain.auto_virtual_ips.0,
            manual_virtual_ips: chain.manual_virtual_ips.0,
        }
    }
}

impl From<ApiNode> for ChainNode {
    fn from(node: ApiNode) -> ChainNode {
        ChainNode {
            node_type: node.node_type.to_string(),
            name: node.name,
            routes: WithNanos(node.routes),
            splits: WithNanos(node.splits),
            resolver: node.resolver.map(ChainResolver::from),
            load_balancer: WithNanos(node.load_balancer),
        }
    }
}

impl From<ApiResolver> for ChainResolver {
    fn from(resolver: ApiResolver) -> ChainResolver {
        ChainResolver {
            default: resolver.is_default,
            connect_timeout: resolver.connect_timeout,
            request_timeout: resolver.request_timeout.0,
            target: resolver.target,
            failover: resolver.failover,
        }
    }
}

impl From<ApiTarget> for ChainTarget {
    fn from(target: ApiTarget) -> ChainTarget {
        let subset = target.subset;
        ChainTarget {
            id: target.id,
            service: target.service,
            service_subset: target.subset_name,
            namespace: target.namespace,
            partition: target.partition,
            datacenter: target.datacenter,
            peer: target.peer,
            mesh_gateway: (&target.mesh_gateway).into(),
            subset: ChainSubset {
                filter: subset.filter,
                only_passing: subset.only_passing,
            },
            transparent_proxy: (&target.transparent_proxy).into(),
            connect_timeout: target.connect_timeout,
            external: target.is_external,
            sni: target.sni,
            name: target.name,
        }
    }
}
