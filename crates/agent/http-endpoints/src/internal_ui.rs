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

/// The slot in which a shared answer caches its JSON encoding.
const VIEW: usize = 0;
/// A query result caches its JSON encodings in numbered slots. This is the slot for the JSON that
/// shows one node as an object, rather than a list of nodes.
const ONE_VIEW: usize = 1;

pub async fn nodes(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read::begin(&api, &call, query::node_infos(), NODES)?.without_mode();
    read.one(VIEW, |found| {
        found
            .iter()
            .map(|node| info(&api, node))
            .collect::<Vec<_>>()
    })
    .await
}

pub async fn node(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = NodeName::from(call.rest_or(messages::MISSING_NODE_NAME)?);
    let what = query::node_info(name.clone());
    let read = Read::begin(&api, &call, what, ONE_NODE)?.without_mode();
    if read.options.read.wait.is_none() && lookup::node(&api, &call.caller, name).await?.is_none() {
        return Ok(Reply::status(StatusCode::NOT_FOUND));
    }
    read.one(ONE_VIEW, |found| found.first().map(|node| info(&api, node)))
        .await
}

fn info(api: &Api, node_info: &NodeInfo) -> wire::NodeInfo {
    let mut node = Node::from(&*node_info.node);
    // This agent's own node always shows the agent's version, even if another client registered
    // the node without one.
    // Source: recordings random/catalog5, random/query10.
    if node_info.node.node.folded() == NodeName::from(api.config.node.name.as_str()).folded() {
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

/// The key of the agent's version in a node's metadata.
const META_VERSION: &str = "consul-version";

pub async fn services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read::begin(&api, &call, query::all_instances(), INSTANCES)?.without_mode();
    let datacenter = api.config.node.datacenter.clone();
    read.one(VIEW, |found| summaries(found, &datacenter)).await
}

/// The metadata key that tells which external system registered an instance.
const EXTERNAL_SOURCE: &str = "external-source";

const MODE_TRANSPARENT: &str = "transparent";

/// Summarizes each service, sorted by name. The check counts include the service's proxies.
///
/// Source: transcripts/internal/ui.txt.
pub fn summaries(found: &[Instance], datacenter: &str) -> Vec<wire::ServiceSummary> {
    let mut services: SortedMap<&str, Vec<&Instance>> = SortedMap::new();
    let mut proxies: SortedMap<&str, Vec<&Instance>> = SortedMap::new();
    for instance in found {
        services
            .entry(instance.service.service.as_str())
            .or_default()
            .push(instance);
        if instance.service.kind == KIND_CONNECT_PROXY {
            proxies
                .entry(instance.service.proxy_destination.as_str())
                .or_default()
                .push(instance);
        }
    }
    let summarize = |(name, instances): (&str, Vec<&Instance>)| wire::ServiceSummary {
        name: name.to_owned(),
        datacenter: datacenter.to_owned(),
        ..summary(&instances, &proxies.remove(name).unwrap_or_default())
    };
    services.into_iter().map(summarize).collect()
}

fn to_strings(set: SortedSet<&str>) -> Vec<String> {
    set.into_iter().map(str::to_owned).collect()
}

fn none_if_empty(list: Vec<String>) -> Option<Vec<String>> {
    if list.is_empty() { None } else { Some(list) }
}

fn summary(instances: &[&Instance], proxies: &[&Instance]) -> wire::ServiceSummary {
    let services = || instances.iter().map(|instance| &instance.service);
    let tags = services()
        .filter_map(|service| service.tags.as_deref())
        .flatten()
        .map(String::as_str);
    let sources = services().filter_map(|service| service.meta.as_ref()?.get(EXTERNAL_SOURCE));
    let all = || instances.iter().chain(proxies);
    let checks = all().flat_map(|instance| &instance.checks);
    let checks: HashMap<_, _> = checks
        .map(|row| ((row.node.as_str(), row.id.as_str()), &row.status))
        .collect();
    let count = |wanted: &CheckStatus| checks.values().filter(|status| **status == wanted).count();
    wire::ServiceSummary {
        kind: instances
            .last()
            .map_or("", |instance| &instance.service.kind)
            .to_owned(),
        tags: none_if_empty(to_strings(tags.collect())),
        nodes: to_strings(
            instances
                .iter()
                .map(|instance| instance.node.node.as_str())
                .collect(),
        ),
        external_sources: none_if_empty(to_strings(sources.collect())),
        instance_count: instances.len(),
        checks_passing: count(&CheckStatus::Passing),
        checks_warning: count(&CheckStatus::Warning),
        checks_critical: count(&CheckStatus::Critical),
        transparent_proxy: all()
            .any(|instance| convert::proxy(&instance.service).mode == MODE_TRANSPARENT),
        connect_native: services().any(|service| service.connect_native),
        connected_with_proxy: !proxies.is_empty(),
        ..wire::ServiceSummary::default()
    }
}

/// How long a catalog overview is cached. As in Consul, the first overview is computed only after
/// one such period has passed.
const OVERVIEW_PERIOD: Duration = Duration::from_secs(60);

pub async fn catalog_overview(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let is_due = api.caches.summaries.overview.lock().0.elapsed() >= OVERVIEW_PERIOD;
    if is_due {
        let counted = overview(&lookup::ask(&api, &call.caller, lookup::census(&api)).await?);
        *api.caches.summaries.overview.lock() = (Instant::now(), counted);
    }
    Ok(Reply::json(
        &api.caches.summaries.overview.lock().1,
        api.layout(&call.params),
    ))
}

fn overview(infos: &[NodeInfo]) -> wire::CatalogOverview {
    let checks = infos.iter().flat_map(|info| &info.checks);
    let mut services: SortedMap<&str, Vec<&CheckStatus>> = SortedMap::new();
    for info in infos {
        // The worst check status for each service id. Node checks have an empty service id.
        let mut by_id: HashMap<&str, &CheckStatus> = HashMap::new();
        for row in &info.checks {
            let status = by_id.entry(row.service_id.as_str()).or_insert(&row.status);
            *status = (*status).max(&row.status);
        }
        let of_id = |id: &str| by_id.get(id).copied().unwrap_or(&CheckStatus::Passing);
        for row in &info.services {
            let states = services.entry(row.service.as_str()).or_default();
            states.push(of_id("").max(of_id(row.id.as_str())));
        }
    }
    let service = |(name, states)| wire::HealthSummary {
        name: str::to_owned(name),
        ..sum(states)
    };
    wire::CatalogOverview {
        nodes: Some(vec![sum(infos.iter().map(|info| worst(&info.checks)))]),
        services: Some(services.into_iter().map(service).collect()),
        checks: Some(vec![sum(checks.map(|row| &row.status))]),
    }
}

/// The worst status of these checks.
fn worst<'a>(checks: impl IntoIterator<Item = &'a Arc<CheckRow>>) -> &'a CheckStatus {
    checks
        .into_iter()
        .map(|row| &row.status)
        .max()
        .unwrap_or(&CheckStatus::Passing)
}

fn sum<'a>(states: impl IntoIterator<Item = &'a CheckStatus>) -> wire::HealthSummary {
    let mut sum = wire::HealthSummary::default();
    for status in states {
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
        return Err(HttpError::internal(messages::MUST_PROVIDE_PEER).with_meta());
    }
    let read = Read::begin(&api, &call, query::nothing(), INSTANCES)?.without_mode();
    read.list(VIEW, Piece::Service).await
}

pub async fn metrics_proxy(_api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    Err(HttpError::new(
        StatusCode::NOT_FOUND,
        messages::METRICS_PROXY_DISABLED,
    ))
}
