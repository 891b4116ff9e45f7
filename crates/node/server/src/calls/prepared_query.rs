//! Runs prepared queries. They run on a server, so that a token that is stored in a query never
//! reaches a client agent.
//!
//! A query first selects instances in this datacenter. If none is usable, it *fails over* to its
//! other *targets*, each of which is a service in a datacenter. The `Dependencies` of a result
//! record the index of everything that was read, so that a watch can wait for a change.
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
use tribune_mesh_control_core::FailoverRank;
use tribune_mesh_control_core::endpoints::{Endpoints, ServiceBehindProxies, has_proxies};
use tribune_ordering::Order as _;
use tribune_state::catalog::{CatalogBody, ServiceRead, translate_instance};
use tribune_state::ids::is_same_datacenter;
use tribune_state::prepared_query::execute::{
    Dependencies, Execute, Execution, QueryTarget, ServiceQuery, failover_order, selects, sort_from,
};
use tribune_state::prepared_query::{PreparedError, PreparedRead, PreparedRow};
use tribune_state::{Body, Caller, Index, NodeName, Source, query};

use crate::datacenters::LocalServer;

/// If a datacenter has not answered after this time, a failover also asks the next datacenter. This
/// is longer than a round trip between any two continents.
const NEXT_AFTER: Duration = Duration::from_millis(800);
/// The time limit for a whole failover. DNS resolvers give up after five seconds.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(4);

/// Why a prepared query is run, which determines the order of its instances and when it fails over.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A single lookup. Instances that are equally near are returned in random order.
    Lookup,
    /// A watch. Instances are not shuffled, because every new order would look like a changed
    /// result.
    Watch,
    /// The query is run for a mesh proxy that needs the instances of an upstream. The instances are
    /// not shuffled.
    ///
    /// The instances may be sidecars or gateways in front of the real service. In that case, the
    /// decision to fail over also considers the health of the real service.
    Upstream,
}

/// The instances that a prepared query selects for one target: a service in a datacenter.
struct Candidate {
    found: Execution,
    /// The index of the catalog's answer.
    index: Index,
    /// How suitable the instances in `found` are for receiving traffic. `Normal` is best. Higher
    /// ranks, such as `Drained`, make the query look for a better datacenter or service.
    rank: FailoverRank,
}

impl Candidate {
    fn ends_failover(&self) -> bool {
        !self.found.instances.is_empty() && self.rank == FailoverRank::Normal
    }

    /// True if this result should be used instead of `earlier`, the best one that has arrived so
    /// far. An empty `earlier` is always replaced. Otherwise this result must have instances, and
    /// they must be in a better condition (a lower `FailoverRank`).
    fn replaces(&self, earlier: &Candidate) -> bool {
        if earlier.found.instances.is_empty() {
            return true;
        }
        !self.found.instances.is_empty() && self.rank < earlier.rank
    }
}

/// Carries out one of the `ServerCall::Execute*` calls.
pub(super) async fn call(
    server: &LocalServer<'_>,
    call: ServerCall,
    caller: &Caller,
) -> Result<CallOutcome, ClusterError> {
    let (request, consistency, purpose) = match &call {
        ServerCall::Execute(request, consistency)
        | ServerCall::ExecuteForDns(request, consistency) => {
            (request, *consistency, Purpose::Lookup)
        }
        ServerCall::ExecuteForWatch(request, consistency) => {
            (request, *consistency, Purpose::Watch)
        }
        ServerCall::ExecuteForProxy(request) => (request, Consistency::Stale, Purpose::Upstream),
        _ => return Err(ClusterError::UnknownRequest),
    };
    let result = execute(server, request, caller, consistency, purpose).await?;
    Ok(match call {
        ServerCall::Execute(..) => CallOutcome::Executed(result.map(|(execution, _)| execution)),
        // This call comes from a DNS lookup, a proxy, or a watch on the prepared query. Each of
        // them must notice when the result changes. So besides the result, the reply contains the
        // indexes of all data that the query read.
        _ => CallOutcome::ExecutedForWatch(result),
    })
}

/// Looks up a prepared query and runs it. The inner error means that the query is missing or
/// invalid, and the outer one that the cluster could not be read.
async fn execute(
    server: &LocalServer<'_>,
    request: &Execute,
    caller: &Caller,
    consistency: Consistency,
    purpose: Purpose,
) -> Result<Result<(Execution, Dependencies), PreparedError>, ClusterError> {
    let home = server.cluster;
    let datacenter = server.datacenter.to_owned();
    let definition_read = Read {
        consistency,
        source: Source::Agent,
        ..Read::of(&Caller::Server)
    };
    let rows = home
        .read(
            query::prepared(PreparedRead::Resolve(request.name.clone())),
            definition_read,
        )
        .await?;
    let mut definition = match &*rows {
        // A successful `Resolve` has exactly one row. A missing query is an error.
        Ok(rows) => rows.first().map(PreparedRow::query).unwrap_or_default(),
        Err(error) => return Ok(Err(error.clone())),
    };
    // A query with a peer can only come from a Consul snapshot. Refuse it, because answering with
    // the local service of the same name would return the wrong instances.
    if !definition.service.peer.is_empty() {
        let message = "Tribune has no cluster peering: remove Peer from the query";
        return Ok(Err(PreparedError::Invalid(message.to_owned())));
    }
    definition.service.connect |= request.connect;

    // A token that is stored in the query takes precedence over the caller's.
    let caller = Caller::from(definition.token.expose()).or(caller);
    let service_query = &definition.service;
    let read = Read {
        consistency,
        source: Source::Http,
        ..Read::of(&caller)
    };
    let home_target = QueryTarget {
        datacenter,
        service: service_query.service.clone(),
    };
    let at_home = candidate(home, &home_target, service_query, read.clone(), purpose).await?;
    let mut dependencies = Dependencies {
        definitions: rows.shared().answer().index,
        targets: vec![(home_target, Some(at_home.index))],
        connect: service_query.connect,
    };
    let mut found = if at_home.ends_failover() {
        at_home.found
    } else {
        fail_over(
            server,
            service_query,
            &read,
            purpose,
            at_home,
            &mut dependencies,
        )
        .await
    };

    let seed = random_u64();
    if purpose == Purpose::Lookup {
        shuffle(&mut found, seed);
    }
    if found.datacenter == server.datacenter
        && let Some(node) = near(server, request, service_query, &read).await?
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
    Ok(Ok((
        Execution {
            dns_ttl: definition.dns.ttl,
            last_contact_ms,
            ..found
        },
        dependencies,
    )))
}

/// Puts the instances in random order. It uses Knuth's linear congruential generator, because a
/// system call for each instance would be slow.
fn shuffle(found: &mut Execution, seed: u64) {
    const MULTIPLIER: u64 = 6_364_136_223_846_793_005;
    let mut random = seed;
    found.instances.order_by_cached_key(|_| {
        random = random.wrapping_mul(MULTIPLIER).wrapping_add(1);
        random
    });
}

/// Runs `query` for one `target`, which names a service and a datacenter. Reads the service's
/// instances from that datacenter's catalog, and keeps those that match the query.
async fn candidate(
    cluster: &dyn Cluster,
    target: &QueryTarget,
    query: &ServiceQuery,
    read: Read,
    purpose: Purpose,
) -> Result<Candidate, ClusterError> {
    let service_read = ServiceRead {
        service: target.service.as_str().into(),
        ..ServiceRead::default()
    };
    let wanted = query::instances(ServiceRead {
        connect: query.connect,
        ..service_read.clone()
    });
    let response = cluster.ask(wanted.query.into(), read.clone()).await?;
    // The answer lists the instances, unless the read has exceeded its limit on work
    // (`CatalogBody::TooCostly`). Report that case as `AnswerTooLong`.
    let Body::Catalog(CatalogBody::Instances(registered)) = &response.answer().body else {
        return Err(ClusterError::AnswerTooLong);
    };
    let instances: Vec<_> = registered
        .iter()
        .filter(|instance| selects(query, instance))
        .cloned()
        .collect();
    let mut rank = FailoverRank::Normal;
    if purpose == Purpose::Upstream {
        let mut behind_proxies = None;
        if has_proxies(&instances) {
            let service_instances = cluster.read(query::instances(service_read), read).await?;
            let is_filtered = service_instances.shared().answer().is_filtered;
            let subset = None;
            behind_proxies = ServiceBehindProxies::new(&service_instances, is_filtered, subset);
        }
        rank = Endpoints::new(&instances, behind_proxies, query.only_passing).rank_in_query();
    }
    let found = Execution {
        service: target.service.clone(),
        instances,
        datacenter: target.datacenter.clone(),
        is_filtered: response.answer().is_filtered,
        ..Execution::default()
    };
    Ok(Candidate {
        found,
        index: response.answer().index,
        rank,
    })
}

/// Resolves the `near` option to the node from which distances are measured, if there is one.
async fn near(
    server: &LocalServer<'_>,
    request: &Execute,
    query: &ServiceQuery,
    read: &Read,
) -> Result<Option<NodeName>, ClusterError> {
    let near = if request.near.is_empty() {
        &query.near
    } else {
        &request.near
    };
    // `_agent` stands for the node of the calling agent, and `_ip` for the node that has the
    // client's address.
    let is_agent_here = is_same_datacenter(&request.agent_datacenter, server.datacenter);
    Ok(match (near.as_str(), request.client) {
        ("", _) | ("_ip", None) => None,
        ("_agent", _) if is_agent_here => Some(request.agent.clone()),
        ("_agent", _) => None,
        ("_ip", Some(address)) => {
            let found = server
                .cluster
                .read(query::node_at(address), read.clone())
                .await?;
            found.as_ref().map(|(node, _)| node.node.clone())
        }
        (node, _) => Some(node.into()),
    })
}

/// Asks the failover targets in order, until one has instances that can serve requests. If none
/// has, returns the instances with the lowest `FailoverRank`, such as drained ones before failing
/// ones. If no target has any instances, returns the last answer.
async fn fail_over(
    server: &LocalServer<'_>,
    query: &ServiceQuery,
    read: &Read,
    purpose: Purpose,
    mut best: Candidate,
    dependencies: &mut Dependencies,
) -> Execution {
    let Some(federation) = &server.federation else {
        return best.found;
    };
    let names = federation.names().await;
    // The first name is that of this datacenter.
    let others: Vec<_> = names.iter().skip(1).map(String::as_str).collect();
    let order = failover_order(query, federation.home(), &others);
    let ask = |target: QueryTarget| async move {
        let cluster = federation.cluster(&target.datacenter).await?;
        // If that datacenter does not know the token, `or_anonymous` asks again without one.
        or_anonymous(&read.caller, |caller| {
            let read = Read {
                caller,
                ..read.clone()
            };
            candidate(&*cluster, &target, query, read, purpose)
        })
        .await
    };

    let mut remaining = order.into_iter();
    let mut in_flight = FuturesUnordered::new();
    let deadline = Instant::now() + FAILOVER_TIME_MAX;
    let targets = &mut dependencies.targets;
    while !best.ends_failover() && Instant::now() < deadline {
        if let Some(target) = remaining.next() {
            targets.push((target.clone(), None));
            in_flight.push(ask(target));
        }
        let wait_until = if remaining.len() == 0 {
            deadline
        } else {
            Instant::now() + NEXT_AFTER
        };
        match timeout_at(wait_until.min(deadline), in_flight.next()).await {
            Ok(Some(Ok(answer))) => {
                record_index(targets, &answer);
                if answer.replaces(&best) {
                    best = answer;
                }
            }
            Ok(Some(Err(error))) => tracing::debug!(%error, "a failover skips a datacenter"),
            // Every target has answered or failed.
            Ok(None) => break,
            // No datacenter has answered in time. Ask the next one in the failover order, and keep
            // waiting for the earlier ones too.
            Err(_elapsed) => {}
        }
    }
    Execution {
        // The first target is this datacenter, which is not a failover.
        failovers: targets.len() - 1,
        ..best.found
    }
}

/// Finds the service and datacenter of `answer` in `targets`, and stores the catalog index of
/// `answer` there. A watch uses that index for its next blocking query.
fn record_index(targets: &mut [(QueryTarget, Option<Index>)], answer: &Candidate) {
    let found = &answer.found;
    for (target, index) in targets {
        if target.datacenter == found.datacenter && target.service == found.service {
            *index = Some(answer.index);
        }
    }
}
