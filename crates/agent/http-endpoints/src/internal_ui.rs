//! `/v1/internal/ui/`: summaries of the catalog for Consul's UI.
//! Invariant: a read from a cluster peer returns no rows, because peering is not supported.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::Instant;
use tribune_api::catalog::Node;
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;
use tribune_api::version::CONSUL_VERSION;
use tribune_api::{internal as wire, messages};
use tribune_http_api::api::fragments::Piece;
use tribune_http_api::{Api, Call, HttpError, convert, lookup, options};
use tribune_http_server::Reply;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::{CheckRow, CheckStatus, Instance, NodeInfo};
use tribune_state::filter::{INSTANCE, NODE_INFO};
use tribune_state::{NodeName, query};

use crate::catalog::{Read, ReadSpec};
pub use crate::mesh::topology::service_topology;

// The query parameters that each kind of endpoint supports.
const NODES: ReadSpec = ReadSpec {
    filter: Some(&NODE_INFO),
    node_meta: false,
    near: false,
};
const ONE_NODE: ReadSpec = ReadSpec {
    filter: None,
    node_meta: false,
    near: false,
};
const INSTANCES: ReadSpec = ReadSpec {
    filter: Some(&INSTANCE),
    node_meta: false,
    near: false,
};

/// A query result caches its JSON in numbered slots, one for each way of presenting it. This slot
/// is for a list.
const LIST_SLOT: usize = 0;
/// A query result caches its JSON in numbered slots. This slot is for a single node as an object.
const OBJECT_SLOT: usize = 1;

/// The key of the agent's version in a node's metadata.
const META_VERSION: &str = "consul-version";

/// The metadata key that tells which external system registered an instance.
const EXTERNAL_SOURCE: &str = "external-source";

const MODE_TRANSPARENT: &str = "transparent";

/// How long a catalog overview is cached. As in Consul, the first overview is computed only after
/// one such period has passed.
const OVERVIEW_PERIOD: Duration = Duration::from_secs(60);

pub async fn nodes(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // `without_mode` omits the response header that reports the effective consistency mode.
    let read = Read::begin(&api, &call, query::node_infos(), NODES)?.without_mode();
    read.one(LIST_SLOT, |found| {
        found
            .iter()
            .map(|node| to_wire_node(&api, node))
            .collect::<Vec<_>>()
    })
    .await
}

pub async fn node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = NodeName::from(call.rest_or(messages::MISSING_NODE_NAME)?);
    let node_query = query::node_info(name.clone());
    let read = Read::begin(&api, &call, node_query, ONE_NODE)?.without_mode();
    let is_blocking = read.options.read.wait.is_some();
    // A blocking query skips the 404, so that it can wait for the node to appear.
    if !is_blocking && lookup::node(&api, &call.caller, name).await?.is_none() {
        return Ok(Reply::status(StatusCode::NOT_FOUND));
    }
    read.one(OBJECT_SLOT, |found| {
        found.first().map(|node| to_wire_node(&api, node))
    })
    .await
}

fn to_wire_node(api: &Api, node_info: &NodeInfo) -> wire::NodeInfo {
    let mut node = Node::from(&*node_info.node);
    // This agent's own node always shows the agent's version, even if another client registered
    // the node without one.
    // Source: Consul's behaviour, as recorded in transcripts/random/catalog5, random/query10.
    let own_name = NodeName::from(api.config.node.name.as_str());
    let is_own_node = node_info.node.node.folded() == own_name.folded();
    if is_own_node {
        let meta = node.meta.get_or_insert_default();
        meta.entry(META_VERSION.to_owned())
            .or_insert_with(|| CONSUL_VERSION.to_owned());
    }
    wire::NodeInfo {
        id: node.id,
        node: node.node,
        peer_name: node.peer_name,
        address: node.address,
        tagged_addresses: node.tagged_addresses,
        meta: node.meta,
        services: node_info
            .services
            .iter()
            .map(|row| (&**row).into())
            .collect(),
        checks: node_info.checks.iter().map(|row| (&**row).into()).collect(),
    }
}

pub async fn services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read::begin(&api, &call, query::all_instances(), INSTANCES)?.without_mode();
    let datacenter = api.config.node.datacenter.clone();
    read.one(LIST_SLOT, |found| summaries(found, &datacenter))
        .await
}

/// Summarizes each service, sorted by name. The check counts include the service's proxies.
///
/// Source: Consul's behaviour, as recorded in transcripts/internal/ui.txt.
pub fn summaries(found: &[Instance], datacenter: &str) -> Vec<wire::ServiceSummary> {
    let mut services: SortedMap<&str, Vec<&Instance>> = SortedMap::new();
    let mut proxies_by_destination: SortedMap<&str, Vec<&Instance>> = SortedMap::new();
    for instance in found {
        services
            .entry(instance.service.service.as_str())
            .or_default()
            .push(instance);
        if instance.service.kind == KIND_CONNECT_PROXY {
            proxies_by_destination
                .entry(instance.service.proxy_destination.as_str())
                .or_default()
                .push(instance);
        }
    }
    let summarize = |(name, instances): (&str, Vec<&Instance>)| wire::ServiceSummary {
        name: name.to_owned(),
        datacenter: datacenter.to_owned(),
        ..summarize_service(
            &instances,
            &proxies_by_destination.remove(name).unwrap_or_default(),
        )
    };
    services.into_iter().map(summarize).collect()
}

fn to_strings(set: SortedSet<&str>) -> Vec<String> {
    set.into_iter().map(str::to_owned).collect()
}

fn none_if_empty(list: Vec<String>) -> Option<Vec<String>> {
    if list.is_empty() { None } else { Some(list) }
}

/// Summarizes one service from its instances and their proxies. The fields `name` and `datacenter`
/// are left empty, because the caller already knows them and fills them in.
fn summarize_service(instances: &[&Instance], proxies: &[&Instance]) -> wire::ServiceSummary {
    let services = || instances.iter().map(|instance| &instance.service);
    let tags = services()
        .filter_map(|service| service.tags.as_deref())
        .flatten()
        .map(String::as_str);
    let sources = services().filter_map(|service| service.meta.as_ref()?.get(EXTERNAL_SOURCE));
    let nodes = instances.iter().map(|instance| instance.node.node.as_str());
    let instances_and_proxies = || instances.iter().chain(proxies);
    // Instances on one node share its checks, so the map is needed to count each check only once.
    let status_by_check: HashMap<_, _> = instances_and_proxies()
        .flat_map(|instance| &instance.checks)
        .map(|row| ((row.node.as_str(), row.id.as_str()), &row.status))
        .collect();
    let count = |wanted: &CheckStatus| {
        let statuses = status_by_check.values();
        statuses.filter(|status| **status == wanted).count()
    };
    wire::ServiceSummary {
        kind: instances
            .last()
            .map_or("", |instance| &instance.service.kind)
            .to_owned(),
        tags: none_if_empty(to_strings(tags.collect())),
        nodes: to_strings(nodes.collect()),
        external_sources: none_if_empty(to_strings(sources.collect())),
        instance_count: instances.len(),
        checks_passing: count(&CheckStatus::Passing),
        checks_warning: count(&CheckStatus::Warning),
        checks_critical: count(&CheckStatus::Critical),
        transparent_proxy: instances_and_proxies()
            .any(|instance| convert::proxy(&instance.service).mode == MODE_TRANSPARENT),
        connect_native: services().any(|service| service.connect_native),
        connected_with_proxy: !proxies.is_empty(),
        ..wire::ServiceSummary::default()
    }
}

pub async fn catalog_overview(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    // The cache holds a pair: the time at which the overview was computed, and the overview. All
    // callers share it, and the request that finds it outdated renews it with its own token.
    let cache = &api.caches.summaries.overview;
    let age = cache.lock().0.elapsed();
    if age >= OVERVIEW_PERIOD {
        let fresh = overview(&lookup::ask(&api, &call.caller, lookup::census(&api)).await?);
        *cache.lock() = (Instant::now(), fresh);
    }
    Ok(Reply::json(&cache.lock().1, api.layout(&call.params)))
}

/// Counts the nodes, the instances of each service, and the checks by their health.
fn overview(infos: &[NodeInfo]) -> wire::CatalogOverview {
    let node_statuses = infos.iter().map(|info| worst(&info.checks));
    let checks = infos.iter().flat_map(|info| &info.checks);
    let services = instance_statuses(infos)
        .into_iter()
        .map(|(name, statuses)| wire::HealthSummary {
            name: name.to_owned(),
            ..count_statuses(statuses)
        });
    wire::CatalogOverview {
        nodes: Some(vec![count_statuses(node_statuses)]),
        services: Some(services.collect()),
        checks: Some(vec![count_statuses(checks.map(|row| &row.status))]),
    }
}

/// Returns the status of every instance, by service name. An instance has the worst status of its
/// own checks and those of its node.
fn instance_statuses(infos: &[NodeInfo]) -> SortedMap<&str, Vec<&CheckStatus>> {
    let mut by_service: SortedMap<&str, Vec<&CheckStatus>> = SortedMap::new();
    for info in infos {
        // The worst check status for each service id. Node checks have an empty service id.
        let mut by_id: HashMap<&str, &CheckStatus> = HashMap::new();
        for row in &info.checks {
            let status = by_id.entry(row.service_id.as_str()).or_insert(&row.status);
            *status = (*status).max(&row.status);
        }
        let status_of = |id: &str| by_id.get(id).copied().unwrap_or(&CheckStatus::Passing);
        let node_status = status_of("");
        for row in &info.services {
            let statuses = by_service.entry(row.service.as_str()).or_default();
            statuses.push(node_status.max(status_of(row.id.as_str())));
        }
    }
    by_service
}

/// The worst status of these checks.
fn worst<'a>(checks: impl IntoIterator<Item = &'a Arc<CheckRow>>) -> &'a CheckStatus {
    checks
        .into_iter()
        .map(|row| &row.status)
        .max()
        .unwrap_or(&CheckStatus::Passing)
}

fn count_statuses<'a>(statuses: impl IntoIterator<Item = &'a CheckStatus>) -> wire::HealthSummary {
    let mut sum = wire::HealthSummary::default();
    for status in statuses {
        sum.total += 1;
        match status {
            CheckStatus::Passing => sum.passing += 1,
            CheckStatus::Warning => sum.warning += 1,
            CheckStatus::Critical | CheckStatus::Other(_) => sum.critical += 1,
        }
    }
    sum
}

/// Lists the services that a cluster peer exports. The list is empty, as peering is not supported.
pub async fn exported_services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    if call.params.get("peer").is_empty() {
        return Err(HttpError::rejected(messages::MUST_PROVIDE_PEER).with_meta());
    }
    let read = Read::begin(&api, &call, query::nothing(), INSTANCES)?.without_mode();
    read.list(LIST_SLOT, Piece::Service).await
}

pub async fn metrics_proxy(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Err(HttpError::new(
        StatusCode::NOT_FOUND,
        messages::METRICS_PROXY_DISABLED,
    ))
}
