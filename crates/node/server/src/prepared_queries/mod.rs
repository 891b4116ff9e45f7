//! Runs prepared queries. They run on a server, so that a token that is stored in a query never
//! reaches a client agent.
//!
//! A query first selects instances in this datacenter. If none is usable, it *fails over* to its
//! other *targets*, each of which is a service in a datacenter. The `Dependencies` of a result
//! record the index of everything that was read, so that a watch can wait for a change.

mod candidate;
mod failover;

use tribune_base::entropy::random_u64;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{ClusterError, Consistency, Read};
use tribune_ordering::Order as _;
use tribune_state::catalog::translate_instance;
use tribune_state::ids::is_same_datacenter;
use tribune_state::prepared_query::execute::{
    Dependencies, Execute, Execution, QueryTarget, ServiceQuery, sort_from,
};
use tribune_state::prepared_query::{PreparedError, PreparedRead, PreparedRow};
use tribune_state::{Caller, NodeName, Source, query};

use self::candidate::{Purpose, candidate};
use self::failover::fail_over;
use crate::datacenter_links::LocalServer;

/// Runs a prepared query for an HTTP request, a DNS lookup, a watch or a mesh proxy. `call` must be
/// one of the `ServerCall::Execute*` variants.
pub(crate) async fn call(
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
        // Despite its name, `ExecutedForWatch` also serves proxies and DNS. It adds the index of
        // each piece of data that the prepared query has read. A watch or a proxy uses those
        // indexes in blocking queries, and a DNS lookup uses them to see which datacenters did not
        // answer.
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
        // This marks an internal read, which is exempt from the rate limits.
        source: Source::Agent,
        ..Read::of(&Caller::Server)
    };
    let resolved = home
        .read(
            query::prepared(PreparedRead::Resolve(request.name.clone())),
            definition_read,
        )
        .await?;
    let mut definition = match &*resolved {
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
        // The read of the instances counts against the rate limits, like a client's own read.
        source: Source::Http,
        ..Read::of(&caller)
    };
    let home_target = QueryTarget {
        datacenter,
        service: service_query.service.clone(),
    };
    let at_home = candidate(home, &home_target, service_query, read.clone(), purpose).await?;
    let mut dependencies = Dependencies {
        definitions: resolved.shared().answer().index,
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
