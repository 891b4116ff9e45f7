//! The methods `Internal.*` for the agent's web UI and the gossip keyring, and the methods that
//! list mesh gateways.
//!
//! Source: the recordings in `testdata/`, and recordings of Consul 1.8.7.

mod keyring;

use std::collections::HashMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_api::catalog::{Node, NodeService, TextMap};
use tribune_api::health::{CheckServiceNode, HealthCheck};
use tribune_consul_wire::msgpack::{self, CodecError};
use tribune_consul_wire::{Reply, RpcError};
use tribune_operations::catalog::WAN_FEDERATION;
use tribune_state::catalog::{Instance, NodeInfo};
use tribune_state::filter::{INSTANCE, NODE_INFO};
use tribune_state::query;

use super::catalog::request::{CatalogRequest, without_rows};
use super::catalog::rows;
use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(LongRead, "Internal.NodeDump", all_nodes),
    method!(Read, "Internal.NodeInfo", one_node),
    method!(LongRead, "Internal.ServiceDump", all_instances),
    method!(Write, "Internal.KeyringOperation", keyring::run),
    method!(
        LongRead,
        "FederationState.ListMeshGateways",
        federation_gateways
    ),
];

const MESH_GATEWAY: &str = "mesh-gateway";

async fn all_nodes(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    // Of the request's arguments, only the peer's name applies to this method.
    let request = CatalogRequest {
        peer_name: request.peer_name,
        ..CatalogRequest::default()
    };
    request
        .answer(&context, query::node_infos(), &NODE_INFO, |found| {
            node_dump(found)
        })
        .await
}

async fn one_node(mut context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    // The agent passes on the filter of its HTTP request. Consul's servers ignore the filter when
    // they return a single node, so do the same.
    context.options.filter.clear();
    let wanted = query::node_info(request.node_name()?);
    request
        .answer(&context, wanted, &NODE_INFO, |found| node_dump(found))
        .await
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeDump {
    dump: Option<Vec<DumpedNode>>,
    /// The nodes of cluster peers. This is always nil, because Tribune has no peers.
    imported_dump: (),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DumpedNode {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    partition: &'static str,
    peer_name: &'static str,
    address: String,
    tagged_addresses: Option<TextMap>,
    meta: Option<TextMap>,
    services: Vec<NodeService>,
    checks: Vec<HealthCheck>,
}

/// Encodes the reply that lists nodes with their services and checks. An empty list is sent as nil.
fn node_dump(found: &[NodeInfo]) -> Result<Bytes, CodecError> {
    let dump = if found.is_empty() {
        None
    } else {
        Some(found.iter().map(dump_node).collect())
    };
    msgpack::encode(&NodeDump {
        dump,
        imported_dump: (),
    })
}

fn dump_node(info: &NodeInfo) -> DumpedNode {
    let Node {
        id,
        node,
        address,
        tagged_addresses,
        meta,
        ..
    } = info.node.as_ref().into();
    DumpedNode {
        id,
        node,
        partition: "",
        peer_name: "",
        address,
        tagged_addresses,
        meta,
        services: info.services.iter().map(|row| rows::service(row)).collect(),
        checks: info.checks.iter().map(|row| row.as_ref().into()).collect(),
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct InstanceSelection {
    /// True if `service_kind` applies. An empty `service_kind` cannot mean "any kind", because
    /// ordinary services have the empty kind.
    use_service_kind: bool,
    service_kind: String,
    peer_name: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceDump {
    nodes: Vec<CheckServiceNode>,
    /// The instances of cluster peers. This is always nil, because Tribune has no peers.
    imported_nodes: (),
    /// In this field, Consul lists which services each gateway serves, for display in its web UI.
    /// Tribune does not implement that list, and always sends nil.
    gateways: (),
}

/// Lists all service instances, or those of one kind. Proxies use the latter to find mesh gateways.
async fn all_instances(context: Context, selection: InstanceSelection) -> Result<Reply, RpcError> {
    let InstanceSelection {
        use_service_kind,
        service_kind,
        peer_name,
    } = selection;
    let request = CatalogRequest {
        peer_name,
        ..CatalogRequest::default()
    };
    let Some(found) = request
        .read(&context, query::all_instances(), &INSTANCE)
        .await?
    else {
        return without_rows(&context).await;
    };

    let wanted_kind = use_service_kind.then_some(service_kind);
    // The encoded reply is cached for other calls, and depends on the requested service kind.
    let cache_key = format!("{wanted_kind:?}");
    let encode = move |found: &Vec<Instance>| {
        let instances = found.iter().filter(|instance| match &wanted_kind {
            Some(kind) => instance.service.kind == *kind,
            None => true,
        });
        Ok(service_dump(instances)?)
    };
    context.variant_reply(&found, &cache_key, encode).await
}

fn service_dump<'a>(found: impl Iterator<Item = &'a Instance>) -> Result<Bytes, CodecError> {
    let nodes = found.map(rows::instance).collect();
    msgpack::encode(&ServiceDump {
        nodes,
        imported_nodes: (),
        gateways: (),
    })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct FederationGateways {
    datacenter_nodes: HashMap<String, Vec<CheckServiceNode>>,
}

/// Lists this datacenter's mesh gateways for WAN federation.
///
/// The gateways of other datacenters are left out. A gateway can fetch those with an
/// `Internal.ServiceDump` call to the other datacenter, which Tribune's servers reach without going
/// through a gateway.
async fn federation_gateways(context: Context, (): ()) -> Result<Reply, RpcError> {
    let found = context.read(query::all_instances()).await?;
    let datacenter = context.api.config.node.datacenter.clone();
    let encode = move |found: &Vec<Instance>| {
        let gateways = found.iter().filter(|instance| carries_federation(instance));
        let gateways: Vec<_> = gateways.map(rows::instance).collect();
        let mut datacenter_nodes = HashMap::new();
        if !gateways.is_empty() {
            datacenter_nodes.insert(datacenter, gateways);
        }
        Ok(msgpack::encode(&FederationGateways { datacenter_nodes })?)
    };
    context
        .variant_reply(&found, &context.api.config.node.datacenter, encode)
        .await
}

/// True for a mesh gateway whose metadata marks it for WAN federation.
fn carries_federation(instance: &Instance) -> bool {
    let service = &instance.service;
    let flag = service
        .meta
        .as_ref()
        .and_then(|meta| meta.get(WAN_FEDERATION));
    service.kind == MESH_GATEWAY && flag.is_some_and(|flag| flag == "1")
}
