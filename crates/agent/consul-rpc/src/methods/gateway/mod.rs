//! The services behind an ingress or terminating gateway, for its agent and for Consul's web UI.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tribune_api::catalog::{Node, NodeService};
use tribune_api::health::HealthCheck;
use tribune_cluster::shared_answer::ANSWER_BYTES_MAX;
use tribune_consul_wire::{Reply, RpcError, msgpack};
use tribune_http_api::HttpError;
use tribune_http_api::options::Options;
use tribune_http_api::read_both::{Both, read_both};
use tribune_mesh_model::EntryRow;
use tribune_mesh_rules::gateway::GatewayService;
use tribune_operations::mesh::gateway::{has_wildcard, linked_services};
use tribune_state::acl::Resource;
use tribune_state::catalog::Instance;
use tribune_state::config_entry::EntryQuery;
use tribune_state::{Rights, query};

use super::catalog::rows;
use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(LongRead, "Catalog.GatewayServices", services),
    method!(LongRead, "Internal.GatewayServiceDump", dump),
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct GatewayArguments {
    #[serde(rename = "ServiceName")]
    gateway: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Services {
    services: Option<Vec<GatewayService>>,
}

async fn services(context: Context, arguments: GatewayArguments) -> Result<Reply, RpcError> {
    let gateway = arguments.gateway;
    context.require(Resource::Service.read(&gateway)).await?;
    let all_entries = || query::entries(EntryQuery::List(String::new()));
    let mut at_once = context.read_options();
    at_once.read.wait = None;
    // Only a gateway with a wildcard has to wake for changes of the catalog.
    let mut options = context.read_options();
    if !has_wildcard(&context.api.read(all_entries(), &at_once).await?, &gateway) {
        let entries = context.read(all_entries()).await?;
        if !has_wildcard(&entries, &gateway) {
            let rights = context.rights().await?;
            let variant = format!("{gateway:?} {:?}", rights.id());
            let encode = move |entries: &Vec<Arc<EntryRow>>| {
                encode_links(links(&rights, entries, &[], &gateway)?, &[])
            };
            return context.variant_reply(&entries, &variant, encode).await;
        }
        options = at_once;
    }
    reply_with_catalog(&context, &options, gateway, encode_links).await
}

fn encode_links(links: Vec<GatewayService>, _catalog: &[Instance]) -> Result<Bytes, RpcError> {
    Ok(msgpack::encode(&Services {
        services: (!links.is_empty()).then_some(links),
    })?)
}

/// One instance of a linked service. A service without instances has one row, with only its link.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LinkedInstance<'a> {
    gateway_service: &'a GatewayService,
    node: Option<Node>,
    service: Option<NodeService>,
    checks: Vec<HealthCheck>,
}

async fn dump(context: Context, arguments: GatewayArguments) -> Result<Reply, RpcError> {
    context
        .require(Resource::Service.read(&arguments.gateway))
        .await?;
    reply_with_catalog(
        &context,
        &context.read_options(),
        arguments.gateway,
        encode_dump,
    )
    .await
}

fn encode_dump(links: Vec<GatewayService>, catalog: &[Instance]) -> Result<Bytes, RpcError> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Dump<'a> {
        dump: Vec<LinkedInstance<'a>>,
    }
    let mut instances_by_service = HashMap::<String, Vec<&Instance>>::new();
    for instance in catalog {
        let service = instance.service.service.as_str().to_ascii_lowercase();
        instances_by_service
            .entry(service)
            .or_default()
            .push(instance);
    }
    let mut dump = Vec::new();
    for link in &links {
        let row = |instance: Option<&Instance>| LinkedInstance {
            gateway_service: link,
            node: instance.map(|instance| Node::from(&*instance.node)),
            service: instance.map(|instance| rows::service(&instance.service)),
            checks: instance.map(checks_of).unwrap_or_default(),
        };
        let found = instances_by_service.get(&link.service.name.to_ascii_lowercase());
        let mut instances = found.into_iter().flatten().copied();
        dump.push(row(instances.next()));
        dump.extend(instances.map(Some).map(row));
    }
    Ok(msgpack::encode(&Dump { dump })?)
}

fn checks_of(instance: &Instance) -> Vec<HealthCheck> {
    instance
        .checks
        .iter()
        .map(|check| HealthCheck::from(&**check))
        .collect()
}

/// Waits for a change of the catalog or of the entries.
async fn reply_with_catalog(
    context: &Context,
    options: &Options,
    gateway: String,
    encode: fn(Vec<GatewayService>, &[Instance]) -> Result<Bytes, RpcError>,
) -> Result<Reply, RpcError> {
    let entries = query::entries(EntryQuery::List(String::new()));
    let Both {
        first: catalog,
        second: entries,
        meta,
    } = read_both(&context.api, query::all_instances(), entries, options).await?;
    let rights = context.rights().await?;
    let variant = format!(
        "{gateway:?} {:?} {:?}",
        rights.id(),
        entries.shared().answer().index
    );
    let encode = move |catalog: &Vec<Instance>| {
        encode(links(&rights, &entries, catalog, &gateway)?, catalog)
    };
    Reply::with_encoded(
        meta.into(),
        &context.shared_fields(&catalog, &variant, encode).await?,
    )
}

fn links(
    rights: &Rights,
    entries: &[Arc<EntryRow>],
    catalog: &[Instance],
    gateway: &str,
) -> Result<Vec<GatewayService>, HttpError> {
    let mut bytes_left = ANSWER_BYTES_MAX;
    let mut take = |bytes: usize| {
        let too_many = || HttpError::bad(format!("the gateway {gateway:?} has too many services"));
        bytes_left = bytes_left.checked_sub(bytes).ok_or_else(too_many)?;
        Ok(())
    };
    linked_services(rights, entries, catalog, gateway, &mut take)
}
