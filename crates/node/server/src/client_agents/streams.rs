//! Streams the feed (the ordered changes to the state) to a client agent. Each stream has its own
//! task, and runs until the agent cancels it. An agent that reads slowly keeps its tasks waiting,
//! and then gets larger batches.
//!
//! An agent that follows one service may also ask for *seals*. A seal is a signed list of the
//! service's instances, which the agent can pass on to others while no server is reachable.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tribune_cluster::feed_streams::{FeedReader, ReaderStart};
use tribune_cluster::{ClusterError, ClusterStatus as _, Read, feed_streams};
use tribune_pki::signatures;
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_rpc::agent_message::Reply;
use tribune_state::codec::decode_query;
use tribune_state::feed::{FeedTopic, Seal};
use tribune_state::{Caller, Query, ServiceName, Source};

use super::super::access::known_permissions;
use super::RequestHandler;
use crate::Server;

/// The maximum memory for all streams of one agent.
pub(super) const AGENT_STREAMS_BYTES_MAX: usize = 48 << 20;

/// The bytes that each subscription to changes takes from its agent's memory budget, on top of the
/// size of its encoded query.
const STREAM_FIXED_BYTES: usize = 2 << 10;

/// A client agent may cache a service's instances, to pass them on to other client agents while no
/// server is reachable. The server signs the list together with the current time, so that those
/// agents can tell that it is genuine and how recent it is. This is how often an unchanged list is
/// signed again, to keep that time fresh.
const SEAL_INTERVAL: Duration = Duration::from_secs(30);

/// Streams the changes that `query` selects to a client agent, until an error occurs. Returns the
/// number of the request with which the agent subscribed.
pub(super) async fn run(handler: RequestHandler, query: Bytes, wants_seals: bool) -> u64 {
    if let Err(error) = follow(&handler, query, wants_seals).await {
        handler.fail(error).await;
    }
    handler.number
}

/// Serves a client agent's subscription to `query`. Sends the query's current result, and then each
/// batch of changes to it. For as long as it runs, the subscription counts against the memory limit
/// of that client agent, and against the limit for all client agents together.
async fn follow(
    handler: &RequestHandler,
    query: Bytes,
    wants_seals: bool,
) -> Result<(), ClusterError> {
    let agent = &handler.agent;
    let bytes = u32::try_from(query.len() + STREAM_FIXED_BYTES).unwrap_or(u32::MAX);
    // `agent.streams` is this agent's budget, and `agent.memory.streams` that of all agents.
    let _agent_memory = agent
        .streams
        .try_acquire_many(bytes)
        .map_err(|_| ClusterError::Overloaded)?;
    let _shared_memory = agent
        .memory
        .streams
        .try_acquire_many(bytes)
        .map_err(|_| ClusterError::Overloaded)?;

    // Rarely used futures are boxed, so that the task of an idle stream stays small.
    let (mut reader, single_service) = Box::pin(begin(handler, query)).await?;
    // A seal is a signed list of the instances of one service. So only a query for a single service
    // gets seals.
    let service_to_seal = if wants_seals { single_service } else { None };
    if service_to_seal.is_none() {
        // This task has nothing to send besides the batches of changes, because the client agent
        // gets no seals (signed lists of a service's instances). So let the batches be written
        // straight to the connection, which saves waking this task.
        let handler = handler.clone();
        reader.send_directly(Arc::new(move |rows| handler.send_now(rows)));
    }
    loop {
        let next_seal_due = async {
            if service_to_seal.is_some() {
                Box::pin(sleep(SEAL_INTERVAL)).await
            } else {
                pending().await
            }
        };
        if let Some((service, caller)) = &service_to_seal {
            Box::pin(send_seal(handler, service, caller)).await;
        }
        tokio::select! {
            // `reader` yields batches of changes for the agent. If `send_directly` was called
            // above, batches normally go to the connection without waking this task. `reader` then
            // yields only those that could not be written without waiting.
            batch = reader.next() => Box::pin(handler.send_rows(batch?.shared().clone())).await,
            () = next_seal_due => {}
        }
    }
}

/// Sends the current result of `query` to a client agent that has subscribed to it, and returns a
/// reader for the later changes.
///
/// If `query` asks for the instances of a single service, also returns that service's name and the
/// caller. `send_seal` needs both to sign the list of instances, so that the agent can pass the
/// list on to other client agents while no server is reachable.
async fn begin(
    handler: &RequestHandler,
    query: Bytes,
) -> Result<(FeedReader, Option<(ServiceName, Caller)>), ClusterError> {
    let Ok((Query::Feed(query), caller)) = decode_query(&query) else {
        return Err(ClusterError::UnknownRequest);
    };
    let server = &handler.agent.server;
    let caller = caller.of_client_agent();
    let read = Read {
        source: Source::Agent,
        ..Read::stale(&caller)
    };
    let first = feed_streams::read(server, (*query).clone(), read).await?;
    handler.send_rows(first.shared().clone()).await;
    let service = match query.topics.as_slice() {
        [FeedTopic::Service(service)] => Some((service.clone(), caller.clone())),
        _ => None,
    };
    let start = ReaderStart::after(&first);
    Ok((
        FeedReader::new(Arc::new(server.clone()), *query, caller, start),
        service,
    ))
}

async fn send_seal(handler: &RequestHandler, service: &ServiceName, caller: &Caller) {
    if let Some((seal, signature)) = signed_seal(&handler.agent.server, service, caller) {
        handler.reply(&Reply::Seal(seal, signature)).await;
    }
}

/// Signs the list of a service's current instances with the key of the CA's active root. The
/// signature lets client agents trust the list when they get it from each other while no server is
/// reachable.
///
/// Returns `None` if this server's state may be outdated. Also returns `None` unless the caller may
/// read all services and nodes, because the signature covers the complete list, without any
/// filtering by ACLs.
fn signed_seal(server: &Server, service: &ServiceName, caller: &Caller) -> Option<(Seal, Bytes)> {
    let contact = server.contact();
    let role = server.shared.role();
    let view = server.shared.view();
    let permissions = known_permissions(server, caller)?;
    // This function signs a list of a service's instances, which client agents pass on to each
    // other during an outage. The list includes the time at which it was up to date. A server knows
    // that time only if it has a leader and has caught up with the leader.
    let is_current = contact.known_leader && role.caught_up && !role.is_stuck();
    if !is_current || !permissions.reads_catalog() {
        return None;
    }

    let at_ms = server
        .shared
        .wall_ms()
        .saturating_sub(contact.last_contact_ms);
    let seal = Seal::of(&view, service, at_ms)?;
    let signature = signatures::sign(view.connect().active()?, &seal)?;
    Some((seal, signature))
}
