//! The services of an ingress or terminating gateway. Source: recordings config_entry/kinds,
//! internal/ui.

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
    let (mut found, links) = links(&api, &call).await?;
    found.meta.effective = Some(Options::parse(&call, &api.config)?.read.consistency);
    found.reply(&links)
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

pub async fn summary(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (found, links) = links_for_ui(&api, &call).await?;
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
    let mut shown = Vec::new();
    for summary in summaries(&catalog, datacenter) {
        let Some(service_links) = links_by_service.get(summary.name.as_str()) else {
            continue;
        };
        let address = |link: &&GatewayService| {
            format!(
                "{}.ingress.{datacenter}.{domain}:{}",
                summary.name, link.port
            )
        };
        let addresses: Vec<_> = service_links
            .iter()
            .filter(|link| link.port != 0)
            .map(address)
            .collect();
        shown.push(LinkedSummary::new(summary, addresses));
    }
    found.reply(&shown)
}

pub async fn intentions(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let (found, links) = links_for_ui(&api, &call).await?;
    let mut destinations: BTreeSet<String> = links
        .iter()
        .map(|link| link.service.name.to_ascii_lowercase())
        .collect();
    if !destinations.is_empty() {
        destinations.insert(WILDCARD.to_owned());
    }
    let is_linked =
        |intention: &Intention| destinations.contains(&intention.entry.name.to_ascii_lowercase());
    found.reply_with(|rows, memory| {
        let linked = rows.iter().flat_map(Intention::of_row).filter(is_linked);
        memory.list(linked.map(|intention| (intention.rank(), intention.shown())))
    })
}

/// Reads the services that a gateway is configured for, for a UI endpoint.
///
/// An empty list is reported with index 1, as Consul does in transcripts/internal/ui.txt. A
/// blocking query gets the real index instead. Otherwise, the client would keep sending index 1,
/// and each of its queries would return at once.
async fn links_for_ui(api: &Api, call: &Call) -> Result<(Entries, Vec<GatewayService>), HttpError> {
    let (mut found, links) = links(api, call).await?;
    if links.is_empty() && call.params.find("index").is_none() {
        found.meta.index = 1;
    }
    Ok((found, links))
}

/// Returns all configuration entries, and the links between the gateway in the path and its
/// services.
async fn links(api: &Api, call: &Call) -> Result<(Entries, Vec<GatewayService>), HttpError> {
    let name = call.rest_or(messages::MISSING_GATEWAY_NAME)?;
    let mut found = Entries::read(api, call, EntryQuery::List(String::new())).await?;
    let permissions = access::permissions(api, &call.caller).await?;
    let mut catalog = None;
    if has_wildcard(&found.rows, &name) {
        catalog = Some(lookup::ask(api, &call.caller, query::all_instances()).await?);
    }
    let catalog = catalog.as_deref().map_or(&[][..], Vec::as_slice);
    let mut reserve = |bytes| found.memory.add(bytes);
    let links = linked_services(&permissions, &found.rows, catalog, &name, &mut reserve)?;
    Ok((found, links))
}
