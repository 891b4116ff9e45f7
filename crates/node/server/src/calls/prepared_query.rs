//! Runs a prepared query. A server does that, so that a stored token never reaches a client agent.
//!
//! Invariant: a datacenter that does not answer delays a failover by [`NEXT_AFTER`] at most.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};
use tribune_base::entropy::random_u64;
use tribune_client_agent::federation::or_anonymous;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{Cluster, ClusterError, Consistency, Read};
use tribune_state::catalog::{CatalogBody, ServiceRead, translate_instance};
use tribune_state::ids::is_same_datacenter;
use tribune_state::prepared_query::execute::{
    Dependencies, Execute, Execution, QueryTarget, ServiceQuery, failover_order, selects, sort_from,
};
use tribune_state::prepared_query::{PreparedError, PreparedRead, PreparedRow};
use tribune_state::{Body, Caller, Index, NodeName, Source, query};

use crate::datacenters::Home;

/// After this time without an answer, the next datacenter is asked too. It is more than a round
/// trip between any two continents.
const NEXT_AFTER: Duration = Duration::from_millis(800);
/// The time for all other datacenters: DNS resolvers give up after five seconds.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(4);

/// The order of instances that are equally near.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Random,
    /// That of the catalog, so that a watch sees only real changes.
    Fixed,
}

/// Carries out one of the calls that run a query.
pub(super) async fn call(
    server: &Home<'_>,
    call: ServerCall,
    caller: &Caller,
) -> Result<CallOutcome, ClusterError> {
    let (request, consistency, order) = match &call {
        ServerCall::Execute(request, consistency)
        | ServerCall::ExecuteForDns(request, consistency) => (request, consistency, Order::Random),
        ServerCall::ExecuteForWatch(request, consistency) => (request, consistency, Order::Fixed),
        _ => return Err(ClusterError::UnknownRequest),
    };
    let found = execute(server, request, (caller, *consistency), order).await?;
    Ok(match call {
        ServerCall::Execute(..) => CallOutcome::Executed(found.map(|(found, _)| found)),
        _ => CallOutcome::ExecutedForWatch(found),
    })
}

async fn execute(
    server: &Home<'_>,
    request: &Execute,
    (caller, consistency): (&Caller, Consistency),
    order: Order,
) -> Result<Result<(Execution, Dependencies), PreparedError>, ClusterError> {
    let (home, datacenter) = (server.cluster, server.datacenter.to_owned());
    let own = Read { consistency, source: Source::Agent, ..Read::of(&Caller::Server) };
    let rows = home.read(query::prepared(PreparedRead::Resolve(request.name.clone())), own).await?;
    let mut query = match &*rows {
        Ok(rows) => rows.first().map(PreparedRow::query).unwrap_or_default(),
        Err(why) => return Ok(Err(why.clone())),
    };
    // Only a snapshot of Consul brings such a query. The local service would be a wrong answer.
    if !query.service.peer.is_empty() {
        let why = "Tribune has no cluster peering: remove Peer from the query";
        return Ok(Err(PreparedError::Invalid(why.to_owned())));
    }
    query.service.connect |= request.connect;
    let caller = Caller::from(query.token.expose()).or(caller);
    let (service, read) =
        (&query.service, Read { consistency, source: Source::Http, ..Read::of(&caller) });
    let first = QueryTarget { datacenter, service: service.service.clone() };
    let (mut found, index) = instances(home, &first, service, read.clone()).await?;
    let mut dependencies = Dependencies {
        definitions: rows.shared().answer().index,
        targets: vec![(first, Some(index))],
        connect: service.connect,
    };
    if found.instances.is_empty() {
        found = fail_over(server, service, &read, found, &mut dependencies).await;
    }
    let mut random = random_u64();
    if order == Order::Random {
        found.instances.sort_by_cached_key(|_| {
            // A step of Knuth's generator: a system call for each instance would be slow.
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            random
        });
    }
    if found.datacenter == server.datacenter
        && let Some(node) = near(server, request, service, &read).await?
    {
        sort_from(server.view.coordinates(), &node, &mut found.instances);
    }
    if request.limit > 0 {
        found.instances.truncate(request.limit);
    }
    if request.uses_wan_addresses
        && !is_same_datacenter(&found.datacenter, &request.agent_datacenter)
    {
        found.instances.iter_mut().for_each(translate_instance);
    }
    let contact = home.contact();
    let last_contact_ms = contact.known_leader.then_some(contact.last_contact_ms);
    Ok(Ok((Execution { dns_ttl: query.dns.ttl, last_contact_ms, ..found }, dependencies)))
}

/// The instances that a query selects in one place, and their index.
async fn instances(
    cluster: &dyn Cluster,
    target: &QueryTarget,
    query: &ServiceQuery,
    read: Read,
) -> Result<(Execution, Index), ClusterError> {
    let (service, connect) = (target.service.as_str().into(), query.connect);
    let wanted = query::instances(ServiceRead { service, connect, ..ServiceRead::default() });
    let shared = cluster.ask(wanted.query.into(), read).await?;
    let Body::Catalog(CatalogBody::Instances(all)) = &shared.answer().body else {
        return Err(ClusterError::AnswerTooLong);
    };
    let instances = Vec::from_iter(all.iter().filter(|it| selects(query, it)).cloned());
    let (QueryTarget { datacenter, service }, is_filtered) =
        (target.clone(), shared.answer().is_filtered);
    let found = Execution { service, instances, datacenter, is_filtered, ..Execution::default() };
    Ok((found, shared.answer().index))
}

/// The node from which distances count.
async fn near(
    server: &Home<'_>,
    request: &Execute,
    query: &ServiceQuery,
    read: &Read,
) -> Result<Option<NodeName>, ClusterError> {
    let near = if request.near.is_empty() { &query.near } else { &request.near };
    let is_here = is_same_datacenter(&request.agent_datacenter, server.datacenter);
    Ok(match (near.as_str(), request.client) {
        ("", _) | ("_ip", None) => None,
        ("_agent", _) => is_here.then(|| request.agent.clone()),
        ("_ip", Some(address)) => {
            let found = server.cluster.read(query::node_at(address), read.clone()).await?;
            found.as_ref().map(|(node, _)| node.node.clone())
        }
        (node, _) => Some(node.into()),
    })
}

/// Asks other places in turn, until one has instances. Without any, the result names the last one
/// that answered.
async fn fail_over(
    server: &Home<'_>,
    query: &ServiceQuery,
    read: &Read,
    mut found: Execution,
    dependencies: &mut Dependencies,
) -> Execution {
    let Some(federation) = &server.federation else { return found };
    let names = federation.names().await;
    let others = Vec::from_iter(names.iter().skip(1).map(String::as_str));
    let order = failover_order(query, federation.home(), &others);
    let ask = |target: QueryTarget| async move {
        let cluster = federation.cluster(&target.datacenter).await?;
        let ask = |caller| instances(&*cluster, &target, query, Read { caller, ..read.clone() });
        or_anonymous(&read.caller, ask).await
    };
    let (mut waiting, mut asked) = (order.into_iter(), FuturesUnordered::new());
    let (until, targets) = (Instant::now() + FAILOVER_TIME_MAX, &mut dependencies.targets);
    while found.instances.is_empty() && Instant::now() < until {
        if let Some(target) = waiting.next() {
            targets.push((target.clone(), None));
            asked.push(ask(target));
        }
        let next_at = if waiting.len() == 0 { until } else { Instant::now() + NEXT_AFTER };
        match timeout_at(next_at.min(until), asked.next()).await {
            Ok(Some(Ok((answer, index)))) => {
                let is_it = |it: &QueryTarget| {
                    (&it.datacenter, &it.service) == (&answer.datacenter, &answer.service)
                };
                targets.iter_mut().filter(|(it, _)| is_it(it)).for_each(|it| it.1 = Some(index));
                found = answer;
            }
            Ok(Some(Err(error))) => tracing::debug!(%error, "a failover skips a datacenter"),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    Execution { failovers: targets.len() - 1, ..found }
}
