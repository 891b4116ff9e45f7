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
    /// Replaces the query's `Near`, unless it is empty.
    pub near: String,
    /// The node and the datacenter of the agent that asks.
    pub agent: NodeName,
    pub agent_datacenter: String,
    /// True if that agent has `translate_wan_addrs`.
    pub uses_wan_addresses: bool,
    /// The address that `_ip` stands for.
    pub client: Option<IpAddr>,
    /// The most instances; 0 for all.
    pub limit: usize,
    /// True for the mesh endpoints of the service.
    pub connect: bool,
}

/// The result of a prepared query.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Execution {
    pub service: String,
    pub instances: Vec<Instance>,
    /// As the query has it.
    pub dns_ttl: String,
    /// The datacenter of the instances; without any, the last one that answered.
    pub datacenter: String,
    /// The number of other datacenters that were asked.
    pub failovers: usize,
    /// True if access control left instances out.
    pub is_filtered: bool,
    /// The time since the server has heard from the leader; none without a leader.
    pub last_contact_ms: Option<u64>,
}

/// A service in a datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct QueryTarget {
    pub datacenter: String,
    pub service: String,
}

/// What the result of a prepared query depends on. It stays until one of these indexes moves.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Dependencies {
    /// The index of all definitions.
    pub definitions: Index,
    /// Each place that was asked, with its index; none if it has not answered.
    pub targets: Vec<(QueryTarget, Option<Index>)>,
    /// True if they were asked for mesh endpoints.
    pub connect: bool,
}

impl Execution {
    /// How long resolvers may cache it, if the query says so.
    pub fn ttl(&self) -> Option<Duration> {
        self.dns_ttl.parse().ok().map(GoDuration::to_std)
    }
}

/// True if an instance of the query's service is healthy, and has its tags and metadata.
pub fn selects(query: &ServiceQuery, instance: &Instance) -> bool {
    let consumer = Consumer::Dns {
        only_passing: query.only_passing,
    };
    let is_ignored = |check: &CheckRow| {
        query
            .ignore_check_ids
            .iter()
            .flatten()
            .any(|id| id == check.id.as_str())
    };
    let fits_tag = |tag: &String| match tag.strip_prefix('!') {
        Some(tag) => !has_tag(&instance.service, tag),
        None => has_tag(&instance.service, tag),
    };
    instance
        .checks
        .iter()
        .all(|check| !consumer.excludes(&check.status) || is_ignored(check))
        && query.tags.iter().flatten().all(fits_tag)
        && has_meta(instance.node.meta.as_ref(), query.node_meta.as_ref())
        && has_meta(instance.service.meta.as_ref(), query.service_meta.as_ref())
}

fn has_meta(meta: Option<&TextMap>, wanted: Option<&BTreeMap<String, String>>) -> bool {
    let value = |key| meta.and_then(|meta| meta.get(key));
    wanted
        .into_iter()
        .flatten()
        .all(|(key, wanted)| value(key) == Some(wanted.as_str()))
}

/// Sorts by the round trip from a node. Its own instances come first, also without a coordinate.
pub fn sort_from(coordinates: &CoordinateTables, node: &NodeName, instances: &mut [Instance]) {
    sort_near(coordinates, node, instances, |instance| &instance.node.node);
    let node = node.folded();
    instances.sort_by_cached_key(|instance| instance.node.node.folded() != node);
}

/// The places to ask in turn after the query's own. `others` are all datacenters except `home`, the
/// nearest first.
pub fn failover_order(query: &ServiceQuery, home: &str, others: &[&str]) -> Vec<QueryTarget> {
    let failover = &query.failover;
    let nearest = others
        .iter()
        .copied()
        .take(usize::try_from(failover.nearest_n).unwrap_or(0));
    let listed = failover.datacenters.iter().flatten().map(String::as_str);
    let targets = failover
        .targets
        .iter()
        .flatten()
        .map(|it| (&*it.datacenter, &*it.service));
    let mut order = vec![QueryTarget {
        datacenter: home.into(),
        service: query.service.clone(),
    }];
    for (name, service) in nearest.chain(listed).map(|name| (name, "")).chain(targets) {
        let name = if name.is_empty() { home } else { name };
        let mut known = others.iter().copied().chain([home]);
        let target = known
            .find(|known| is_same_datacenter(known, name))
            .map(|name| QueryTarget {
                datacenter: name.to_owned(),
                service: if service.is_empty() {
                    &query.service
                } else {
                    service
                }
                .to_owned(),
            });
        let new = target.filter(|target| !order.contains(target));
        order.extend(new);
    }
    order.split_off(1)
}
