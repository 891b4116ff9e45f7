//! Runs a prepared query. A server does that, so that a stored token never reaches a client agent.
//!
//! Invariant: a datacenter that does not answer delays a failover by [`NEXT_AFTER`] at most.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};
use tribune_state::catalog::{CatalogBody, ServiceRead, translate_instance};
use tribune_state::ids::is_same_datacenter;
use tribune_state::prepared_query::execute::{
    Execute, Execution, ServiceQuery, failover_order, selects, sort_from,
};
use tribune_state::prepared_query::{PreparedError, PreparedRead, PreparedRow};
use tribune_state::{Body, Caller, NodeName, Source, View, query};

use crate::cluster::{Cluster, ClusterError, Read};
use crate::entropy::random_u64;
use crate::federation::{Federation, or_anonymous};

/// After this time without an answer, the next datacenter is asked too. It is more than a round
/// trip between any two continents.
const NEXT_AFTER: Duration = Duration::from_millis(800);
/// The time for all other datacenters: DNS resolvers give up after five seconds.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(4);

/// The server that runs a query.
pub(super) struct Home<'a> {
    pub cluster: &'a dyn Cluster,
    pub datacenter: &'a str,
    /// For the coordinates.
    pub view: View,
    pub federation: Option<Arc<Federation>>,
}

pub(super) async fn execute(
    home: &Home<'_>,
    request: &Execute,
    read: Read,
) -> Result<Result<Execution, PreparedError>, ClusterError> {
    let own = Read { caller: Caller::Server, source: Source::Agent, ..read.clone() };
    let resolve = query::prepared(PreparedRead::Resolve(request.name.clone()));
    let mut query = match &*home.cluster.read(resolve, own).await? {
        Ok(rows) => rows.first().map(PreparedRow::query).unwrap_or_default(),
        Err(why) => return Ok(Err(why.clone())),
    };
    query.service.connect |= request.connect;
    let read = Read { caller: Caller::from(query.token.expose()).or(&read.caller), ..read };
    let service = &query.service;
    let mut found = instances(home.cluster, home.datacenter, service, read.clone()).await?;
    if let Some(node) = near(home, request, service, &read).await? {
        sort_from(home.view.coordinates(), &node, &mut found.instances);
    }
    if found.instances.is_empty()
        && let Some(federation) = &home.federation
    {
        found = fail_over(federation, service, &read, found).await;
    }
    if request.limit > 0 {
        found.instances.truncate(request.limit);
    }
    if request.uses_wan_addresses
        && !is_same_datacenter(&found.datacenter, &request.agent_datacenter)
    {
        found.instances.iter_mut().for_each(translate_instance);
    }
    let contact = home.cluster.contact();
    let last_contact_ms = contact.known_leader.then_some(contact.last_contact_ms);
    let (service, dns_ttl) = (query.service.service, query.dns.ttl);
    Ok(Ok(Execution { service, dns_ttl, last_contact_ms, ..found }))
}

/// The instances that a query selects in one datacenter, in random order.
async fn instances(
    cluster: &dyn Cluster,
    datacenter: &str,
    query: &ServiceQuery,
    read: Read,
) -> Result<Execution, ClusterError> {
    let (service, connect) = (query.service.as_str().into(), query.connect);
    let wanted = query::instances(ServiceRead { service, connect, ..ServiceRead::default() });
    let shared = cluster.ask(wanted.query.into(), read).await?;
    let Body::Catalog(CatalogBody::Instances(all)) = &shared.answer().body else {
        return Err(ClusterError::AnswerTooLong);
    };
    let mut instances = Vec::from_iter(all.iter().filter(|it| selects(query, it)).cloned());
    let mut random = random_u64();
    instances.sort_by_cached_key(|_| {
        // A step of Knuth's generator: a system call for each instance would be slow.
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        random
    });
    let (datacenter, is_filtered) = (datacenter.to_owned(), shared.answer().is_filtered);
    Ok(Execution { instances, datacenter, is_filtered, ..Execution::default() })
}

/// The node from which distances count.
async fn near(
    home: &Home<'_>,
    request: &Execute,
    query: &ServiceQuery,
    read: &Read,
) -> Result<Option<NodeName>, ClusterError> {
    let near = if request.near.is_empty() { &query.near } else { &request.near };
    let is_here = is_same_datacenter(&request.agent_datacenter, home.datacenter);
    Ok(match (near.as_str(), request.client) {
        ("", _) | ("_ip", None) => None,
        ("_agent", _) => is_here.then(|| request.agent.clone()),
        ("_ip", Some(address)) => {
            let found = home.cluster.read(query::node_at(address), read.clone()).await?;
            found.as_ref().map(|(node, _)| node.node.clone())
        }
        (node, _) => Some(node.into()),
    })
}

/// Asks other datacenters in turn, until one has instances. Without any, the result names the last
/// datacenter that answered.
async fn fail_over(
    federation: &Arc<Federation>,
    query: &ServiceQuery,
    read: &Read,
    mut found: Execution,
) -> Execution {
    let all = federation.datacenters().await;
    let others = all.iter().filter(|it| !it.is_named(&found.datacenter));
    let order = failover_order(&query.failover, &Vec::from_iter(others.map(|it| &*it.name)));
    let order = Vec::from_iter(order.into_iter().map(str::to_owned));
    let ask = |name: String| async move {
        let cluster = federation.cluster(&name).await?;
        let ask = |caller| instances(&*cluster, &name, query, Read { caller, ..read.clone() });
        or_anonymous(&read.caller, ask).await
    };
    let (mut waiting, mut asked) = (order.into_iter(), FuturesUnordered::new());
    let (until, mut failovers) = (Instant::now() + FAILOVER_TIME_MAX, 0);
    while found.instances.is_empty() && Instant::now() < until {
        if let Some(name) = waiting.next() {
            asked.push(ask(name));
            failovers += 1;
        }
        let next_at = if waiting.len() == 0 { until } else { Instant::now() + NEXT_AFTER };
        match timeout_at(next_at.min(until), asked.next()).await {
            Ok(Some(Ok(answer))) => found = answer,
            Ok(Some(Err(error))) => tracing::debug!(%error, "a failover skips a datacenter"),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    Execution { failovers, ..found }
}
