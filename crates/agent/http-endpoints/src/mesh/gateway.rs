//! The endpoints that list the services of an ingress or terminating gateway, their summaries and
//! their intentions. A link is one service that the gateway's configuration entry names, either
//! directly or with the wildcard `*`.
//!
//! Source: recordings config_entry/kinds, internal/ui.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde::Serialize;
use tribune_api::internal::ServiceSummary;
use tribune_api::messages;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, lookup};
use tribune_http_server::Reply;
use tribune_mesh_model::WILDCARD;
use tribune_mesh_rules::gateway::GatewayService;
use tribune_mesh_rules::intention::Intention;
use tribune_operations::mesh::gateway::{has_wildcard, linked_services};
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

use super::Entries;
use crate::internal_ui::summaries;

/// Lists the services that a gateway is linked to. As in Consul, the `filter` parameter is ignored.
pub async fn services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (mut entries, links) = read_links(&api, &call).await?;
    let consistency = Options::parse(&call, &api.config)?.read.consistency;
    entries.meta.effective = Some(consistency);
    entries.reply(&links)
}

/// The summary of a service that is linked to a gateway. In Consul, its fields differ from those of
/// a summary in `/v1/internal/ui/services`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LinkedSummary {
    #[serde(skip_serializing_if = "String::is_empty")]
    kind: String,
    name: String,
    datacenter: String,
    tags: Option<Vec<String>>,
    nodes: Vec<String>,
    external_sources: Option<Vec<String>>,
    instance_count: usize,
    checks_passing: usize,
    checks_warning: usize,
    checks_critical: usize,
    gateway_config: GatewayAddresses,
    transparent_proxy: bool,
    connect_native: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GatewayAddresses {
    addresses: Vec<String>,
}

impl LinkedSummary {
    fn new(summary: ServiceSummary, addresses: Vec<String>) -> LinkedSummary {
        LinkedSummary {
            kind: summary.kind,
            name: summary.name,
            datacenter: summary.datacenter,
            tags: summary.tags,
            nodes: summary.nodes,
            external_sources: summary.external_sources,
            instance_count: summary.instance_count,
            checks_passing: summary.checks_passing,
            checks_warning: summary.checks_warning,
            checks_critical: summary.checks_critical,
            gateway_config: GatewayAddresses { addresses },
            transparent_proxy: summary.transparent_proxy,
            connect_native: summary.connect_native,
        }
    }
}

/// `/v1/internal/ui/gateway-services-nodes/<gateway>`: a summary of each of the gateway's services,
/// with the addresses at which an ingress gateway offers it.
pub async fn summary(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (entries, links) = read_links_for_ui(&api, &call).await?;
    let datacenter = &api.config.node.datacenter;
    let domain = api.config.dns.domain.trim_matches('.');
    let catalog = lookup::ask(&api, &call.caller, query::all_instances()).await?;
    let mut links_by_service = HashMap::<&str, Vec<&GatewayService>>::new();
    for link in &links {
        links_by_service
            .entry(&link.service.name)
            .or_default()
            .push(link);
    }
    let mut linked_summaries = Vec::new();
    for summary in summaries(&catalog, datacenter) {
        let Some(service_links) = links_by_service.get(summary.name.as_str()) else {
            continue;
        };
        let mut addresses = Vec::new();
        for link in service_links {
            let has_port = link.port != 0;
            if has_port {
                let name = &summary.name;
                addresses.push(format!(
                    "{name}.ingress.{datacenter}.{domain}:{}",
                    link.port
                ));
            }
        }
        linked_summaries.push(LinkedSummary::new(summary, addresses));
    }
    entries.reply(&linked_summaries)
}

/// `/v1/internal/ui/gateway-intentions/<gateway>`: the intentions that apply to calls to the
/// gateway's services.
pub async fn intentions(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (entries, links) = read_links_for_ui(&api, &call).await?;
    let mut destinations: BTreeSet<String> = links
        .iter()
        .map(|link| link.service.name.to_ascii_lowercase())
        .collect();
    // An intention with the destination `*` applies to every service behind the gateway, so include
    // those intentions too. Leave them out if the gateway has no services.
    if !destinations.is_empty() {
        destinations.insert(WILDCARD.to_owned());
    }
    let is_linked =
        |intention: &Intention| destinations.contains(&intention.entry.name.to_ascii_lowercase());
    entries.reply_with(|rows, memory| {
        let linked = rows.iter().flat_map(Intention::of_row).filter(is_linked);
        memory.list(linked.map(|intention| (intention.rank(), intention.shown())))
    })
}

/// Reads the services that a gateway is configured for, for a UI endpoint.
///
/// If there are no services and the request is not a blocking query, the response has index 1, as
/// in Consul. A blocking query always gets the real index. If it got index 1 too, the client would
/// send that index again, and none of its queries would block.
///
/// Source: Consul's responses, as recorded in transcripts/internal/ui.txt.
async fn read_links_for_ui(
    api: &Api,
    call: &Call,
) -> Result<(Entries, Vec<GatewayService>), HttpError> {
    let (mut entries, links) = read_links(api, call).await?;
    let is_blocking = call.params.find("index").is_some();
    if links.is_empty() && !is_blocking {
        entries.meta.index = 1;
    }
    Ok((entries, links))
}

/// Returns all configuration entries, and the links between the gateway in the path and its
/// services.
async fn read_links(api: &Api, call: &Call) -> Result<(Entries, Vec<GatewayService>), HttpError> {
    let name = call.rest_or(messages::MISSING_GATEWAY_NAME)?;
    let all_kinds = EntryQuery::List(String::new());
    let mut entries = Entries::read(api, call, all_kinds).await?;
    let permissions = access::permissions(api, &call.caller).await?;
    // The catalog is needed only to find the services that a wildcard stands for.
    let mut catalog = None;
    if has_wildcard(&entries.rows, &name) {
        catalog = Some(lookup::ask(api, &call.caller, query::all_instances()).await?);
    }
    let instances = catalog.as_deref().map_or(&[][..], Vec::as_slice);
    let mut reserve = |bytes| entries.memory.add(bytes);
    let links = linked_services(&permissions, &entries.rows, instances, &name, &mut reserve)?;
    Ok((entries, links))
}
