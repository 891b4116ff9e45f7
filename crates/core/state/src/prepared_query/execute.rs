//! What a prepared query returns: which instances, in which order, and from which datacenter.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use serde::Serialize;
use tribune_api::duration::GoDuration;
pub use tribune_api::prepared_query::ServiceQuery;
use tribune_positional::DeserializePositional;

use crate::catalog::{CheckRow, Consumer, Instance, has_tag};
use crate::coordinate::{CoordinateTables, sort_near};
use crate::ids::{Index, NodeName, is_same_datacenter};
use crate::shared_strings::TextMap;

/// A request to run a prepared query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Execute {
    /// The id or the name of the query.
    pub name: String,
    /// Overrides the query's `Near` setting. An empty string keeps that setting.
    pub near: String,
    /// The node name of the agent that sends the request.
    pub agent: NodeName,
    pub agent_datacenter: String,
    /// True if the requesting agent has `translate_wan_addrs` enabled.
    pub uses_wan_addresses: bool,
    /// The client's IP address, which `near=_ip` refers to.
    pub client: Option<IpAddr>,
    /// The maximum number of instances to return, or 0 for no limit.
    pub limit: usize,
    /// True to return the service's mesh endpoints instead of its instances.
    pub connect: bool,
}

/// The result of a prepared query.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Execution {
    pub service: String,
    pub instances: Vec<Instance>,
    /// The DNS TTL from the query's definition, as an unparsed duration.
    pub dns_ttl: String,
    /// The datacenter in which the instances were found. If no instances were found, this is the
    /// last datacenter that answered the query.
    pub datacenter: String,
    /// The number of other datacenters that were queried during failover.
    pub failovers: usize,
    /// True if instances were omitted because the token may not read them.
    pub is_filtered: bool,
    /// The time since the server last heard from the leader, or `None` if there is no leader.
    pub last_contact_ms: Option<u64>,
}

/// A service in a datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct QueryTarget {
    pub datacenter: String,
    pub service: String,
}

/// The indexes that the result of a prepared query depends on. The result stays valid until one of
/// them changes.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Dependencies {
    /// The index of the table of prepared query definitions.
    pub definitions: Index,
    /// Each service and datacenter that was queried, with the Raft index that its response
    /// reported. The index is `None` if there was no response.
    pub targets: Vec<(QueryTarget, Option<Index>)>,
    /// True if the prepared query looked up the mesh endpoints of each service in `targets`,
    /// instead of the service's own instances.
    pub connect: bool,
}

impl Execution {
    /// How long DNS resolvers may cache the result, or `None` if the query sets no TTL.
    pub fn ttl(&self) -> Option<Duration> {
        self.dns_ttl.parse().ok().map(GoDuration::to_std)
    }
}

/// True if an instance is healthy, and has the tags and the metadata that the query asks for.
pub fn selects(query: &ServiceQuery, instance: &Instance) -> bool {
    let consumer = Consumer::Dns {
        only_passing: query.only_passing,
    };
    let is_healthy = instance
        .checks
        .iter()
        .all(|check| !consumer.excludes(&check.status) || is_ignored(query, check));
    let mut wanted_tags = query.tags.iter().flatten();
    is_healthy
        && wanted_tags.all(|tag| matches_tag(instance, tag))
        && has_meta(instance.node.meta.as_ref(), query.node_meta.as_ref())
        && has_meta(instance.service.meta.as_ref(), query.service_meta.as_ref())
}

fn is_ignored(query: &ServiceQuery, check: &CheckRow) -> bool {
    let mut ignored_ids = query.ignore_check_ids.iter().flatten();
    ignored_ids.any(|id| id == check.id.as_str())
}

/// True if the instance has the tag. A leading `!` means that it must not have the tag.
fn matches_tag(instance: &Instance, tag: &str) -> bool {
    match tag.strip_prefix('!') {
        Some(excluded) => !has_tag(&instance.service, excluded),
        None => has_tag(&instance.service, tag),
    }
}

fn has_meta(meta: Option<&TextMap>, wanted: Option<&BTreeMap<String, String>>) -> bool {
    let Some(wanted) = wanted else {
        return true;
    };
    wanted
        .iter()
        .all(|(key, value)| meta.and_then(|meta| meta.get(key)) == Some(value.as_str()))
}

/// Sorts instances by their round-trip time from `node`. Instances on that node come first, even if
/// it has no coordinate.
pub fn sort_from(coordinates: &CoordinateTables, node: &NodeName, instances: &mut [Instance]) {
    sort_near(coordinates, node, instances, |instance| &instance.node.node);
    // Node names are compared without regard to case. `false` sorts before `true`.
    let origin = node.folded();
    let is_on_other_node = |instance: &Instance| instance.node.node.folded() != origin;
    instances.sort_by_cached_key(is_on_other_node);
}

/// Returns the failover targets in the order in which to try them. `home` is the query's own
/// datacenter, and `others` lists all other datacenters, nearest first. Unknown datacenters and
/// duplicates are skipped.
pub fn failover_order(query: &ServiceQuery, home: &str, others: &[&str]) -> Vec<QueryTarget> {
    let failover = &query.failover;
    let nearest_count = usize::try_from(failover.nearest_n).unwrap_or(0);
    let nearest = others.iter().copied().take(nearest_count);
    let listed = failover.datacenters.iter().flatten().map(String::as_str);
    let targets = failover
        .targets
        .iter()
        .flatten()
        .map(|target| (&*target.datacenter, &*target.service));
    // List the places to fail over to, as pairs of a datacenter and a service name. An empty
    // datacenter means `home`, and an empty service name means `query.service`.
    let same_service = "";
    let candidates = nearest
        .chain(listed)
        .map(|name| (name, same_service))
        .chain(targets);

    // `order` collects the datacenters and services to fail over to, without duplicates. Start it
    // with the query's own datacenter and service, so that the query never fails over to itself.
    // That first item is not returned.
    let mut order = vec![QueryTarget {
        datacenter: home.into(),
        service: query.service.clone(),
    }];
    for (datacenter, service) in candidates {
        let datacenter = if datacenter.is_empty() {
            home
        } else {
            datacenter
        };
        let service = if service.is_empty() {
            &query.service
        } else {
            service
        };
        let mut known_datacenters = others.iter().copied().chain([home]);
        let known_spelling = known_datacenters.find(|name| is_same_datacenter(name, datacenter));
        let Some(datacenter) = known_spelling else {
            continue;
        };
        let target = QueryTarget {
            datacenter: datacenter.to_owned(),
            service: service.to_owned(),
        };
        if !order.contains(&target) {
            order.push(target);
        }
    }
    // Leave out the first item, the query's own datacenter and service. It was only in the list to
    // keep the query from failing over to itself.
    order.split_off(1)
}
