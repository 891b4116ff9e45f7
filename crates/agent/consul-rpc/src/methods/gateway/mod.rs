//! Serves the RPC methods that list the services behind an ingress or terminating gateway, for its
//! agent and for Consul's web UI. A link is one such service, as the gateway's configuration entry
//! names it. An entry with the wildcard `*` takes its services from the catalog.
//!
//! An encoded reply is cached with the query result that it was built from. Its cache key contains
//! all its other inputs, such as the gateway and the caller's permissions.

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
use tribune_http_api::read_both::{BothAnswers, read_both};
use tribune_mesh_model::EntryRow;
use tribune_mesh_rules::gateway::GatewayService;
use tribune_operations::mesh::gateway::{has_wildcard, linked_services};
use tribune_state::acl::Resource;
use tribune_state::catalog::Instance;
use tribune_state::config_entry::EntryQuery;
use tribune_state::{Permissions, query};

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

/// Answers `Catalog.GatewayServices`: lists the services that are linked to a gateway.
async fn services(context: Context, arguments: GatewayArguments) -> Result<Reply, RpcError> {
    let gateway = arguments.gateway;
    context.require(Resource::Service.read(&gateway)).await?;
    let all_entries = || query::entries(entries_of_all_kinds());
    let mut non_blocking = context.read_options();
    non_blocking.read.wait = None;
    let mut catalog_options = context.read_options();

    // Only a gateway with a wildcard depends on the catalog. For any other gateway, a blocking call
    // waits for changes of the configuration entries alone.
    let had_wildcard_at_start = has_wildcard(
        &context.api.read(all_entries(), &non_blocking).await?,
        &gateway,
    );
    if !had_wildcard_at_start {
        let entries = context.read(all_entries()).await?;
        // If the gateway's configuration entry lists the service `*`, the reply needs the services
        // in the catalog. That wildcard may have been added while the read above waited, so check
        // again.
        let has_gained_wildcard = has_wildcard(&entries, &gateway);
        if !has_gained_wildcard {
            let permissions = context.permissions().await?;
            let cache_key = format!("{gateway:?} {:?}", permissions.id());
            let encode = move |entries: &Vec<Arc<EntryRow>>| {
                let no_catalog: &[Instance] = &[];
                let links = find_links(&permissions, entries, no_catalog, &gateway)?;
                encode_links(links, no_catalog)
            };
            return context.variant_reply(&entries, &cache_key, encode).await;
        }
        // While the call waited, the gateway's configuration entry gained the wildcard service `*`,
        // so the reply needs the catalog too. Read the catalog without blocking, because the caller
        // must learn of the changed entry now.
        catalog_options = non_blocking;
    }
    reply_with_catalog(&context, &catalog_options, gateway, encode_links).await
}

fn entries_of_all_kinds() -> EntryQuery {
    EntryQuery::List(String::new())
}

fn encode_links(links: Vec<GatewayService>, _catalog: &[Instance]) -> Result<Bytes, RpcError> {
    let services = if links.is_empty() { None } else { Some(links) };
    Ok(msgpack::encode(&Services { services })?)
}

/// One instance of a service that is linked to a gateway. A service without instances is shown as
/// one row in which only `gateway_service` is set.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LinkedInstance<'a> {
    gateway_service: &'a GatewayService,
    node: Option<Node>,
    service: Option<NodeService>,
    checks: Vec<HealthCheck>,
}

/// Answers `Internal.GatewayServiceDump`: lists the instances of a gateway's services.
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
        match instances_by_service.get(&link.service.name.to_ascii_lowercase()) {
            Some(instances) => {
                dump.extend(
                    instances
                        .iter()
                        .map(|instance| linked_instance(link, instance)),
                );
            }
            None => dump.push(LinkedInstance {
                gateway_service: link,
                node: None,
                service: None,
                checks: Vec::new(),
            }),
        }
    }
    Ok(msgpack::encode(&Dump { dump })?)
}

fn linked_instance<'a>(link: &'a GatewayService, instance: &Instance) -> LinkedInstance<'a> {
    LinkedInstance {
        gateway_service: link,
        node: Some(Node::from(&*instance.node)),
        service: Some(rows::service(&instance.service)),
        checks: checks_of(instance),
    }
}

fn checks_of(instance: &Instance) -> Vec<HealthCheck> {
    instance
        .checks
        .iter()
        .map(|check| HealthCheck::from(&**check))
        .collect()
}

/// Builds a reply from both the catalog and the configuration entries. A blocking call waits until
/// either of them changes.
async fn reply_with_catalog(
    context: &Context,
    options: &Options,
    gateway: String,
    encode: fn(Vec<GatewayService>, &[Instance]) -> Result<Bytes, RpcError>,
) -> Result<Reply, RpcError> {
    let entries_query = query::entries(entries_of_all_kinds());
    let BothAnswers {
        first: catalog,
        second: entries,
        meta,
    } = read_both(&context.api, query::all_instances(), entries_query, options).await?;
    let permissions = context.permissions().await?;
    let cache_key = format!(
        "{gateway:?} {:?} {:?}",
        permissions.id(),
        entries.shared().answer().index
    );
    let encode_catalog = move |catalog: &Vec<Instance>| {
        let links = find_links(&permissions, &entries, catalog, &gateway)?;
        encode(links, catalog)
    };
    let fields = context
        .shared_fields(&catalog, &cache_key, encode_catalog)
        .await?;
    Reply::with_encoded(meta.into(), &fields)
}

/// Lists the services that are linked to a gateway, and fails if they exceed `ANSWER_BYTES_MAX`.
fn find_links(
    permissions: &Permissions,
    entries: &[Arc<EntryRow>],
    catalog: &[Instance],
    gateway: &str,
) -> Result<Vec<GatewayService>, HttpError> {
    let mut bytes_left = ANSWER_BYTES_MAX;
    let mut reserve_bytes = |bytes: usize| {
        let Some(remaining) = bytes_left.checked_sub(bytes) else {
            return Err(HttpError::bad(format!(
                "the gateway {gateway:?} has too many services"
            )));
        };
        bytes_left = remaining;
        Ok(())
    };
    linked_services(permissions, entries, catalog, gateway, &mut reserve_bytes)
}
