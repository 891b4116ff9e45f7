//! The methods `Internal.*` for the agent's web UI and for keys, and the lists of mesh gateways.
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
    // The agent sends the filter of its request, but Consul's servers ignore it here.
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
    /// The nodes of peers.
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

fn node_dump(found: &[NodeInfo]) -> Result<Bytes, CodecError> {
    let dumped = |info: &NodeInfo| {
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
    };
    let dump = (!found.is_empty()).then(|| found.iter().map(dumped).collect());
    msgpack::encode(&NodeDump {
        dump,
        imported_dump: (),
    })
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct InstanceSelection {
    /// The kind counts only with this, since the usual kind is empty.
    use_service_kind: bool,
    service_kind: String,
    peer_name: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceDump {
    nodes: Vec<CheckServiceNode>,
    /// The instances of peers.
    imported_nodes: (),
    /// Which gateway serves which service. The UI of a newer agent would show it in its list.
    gateways: (),
}

/// Proxies ask for one kind, to find the mesh gateways.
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
    let wanted = use_service_kind.then_some(service_kind);
    let variant = format!("{wanted:?}");
    let encode = move |found: &Vec<Instance>| {
        let is_wanted = |instance: &&Instance| {
            wanted
                .as_ref()
                .is_none_or(|kind| instance.service.kind == *kind)
        };
        Ok(service_dump(found.iter().filter(is_wanted))?)
    };
    context.variant_reply(&found, &variant, encode).await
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

/// Only this datacenter's gateways: Tribune's servers reach each other directly, so a gateway finds
/// the others with `Internal.ServiceDump`.
async fn federation_gateways(context: Context, (): ()) -> Result<Reply, RpcError> {
    let found = context.read(query::all_instances()).await?;
    let datacenter = context.api.config.node.datacenter.clone();
    let encode = move |found: &Vec<Instance>| {
        let gateways = found.iter().filter(|instance| carries_federation(instance));
        let gateways: Vec<_> = gateways.map(rows::instance).collect();
        let own = (!gateways.is_empty()).then_some((datacenter, gateways));
        Ok(msgpack::encode(&FederationGateways {
            datacenter_nodes: own.into_iter().collect(),
        })?)
    };
    context
        .variant_reply(&found, &context.api.config.node.datacenter, encode)
        .await
}

fn carries_federation(Instance { service, .. }: &Instance) -> bool {
    let flag = service
        .meta
        .as_ref()
        .and_then(|meta| meta.get(WAN_FEDERATION));
    service.kind == MESH_GATEWAY && flag.is_some_and(|flag| flag == "1")
}
