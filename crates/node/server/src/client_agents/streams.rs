//! The streams of the feed to a client agent. Each has a task, and goes on until the agent cancels
//! it. An agent that reads slowly keeps its tasks waiting, and gets larger batches.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tribune_cluster::feed::{FeedReader, ReaderStart};
use tribune_cluster::{ClusterError, ClusterStatus as _, Read, feed};
use tribune_pki::signatures;
use tribune_replica::requests::ServerAccess as _;
use tribune_rpc::agent_message::Reply;
use tribune_state::codec::decode_query;
use tribune_state::feed::{FeedTopic, Seal};
use tribune_state::{Caller, Query, ServiceName, Source};

use super::super::access::known_rights;
use super::Answering;

/// The maximum bytes of the streams of one agent.
pub(super) const AGENT_STREAMS_BYTES_MAX: usize = 48 << 20;

/// The memory of a stream besides its query.
const STREAM_FIXED_BYTES: usize = 2 << 10;

/// A keeper gets a new seal this often, also without a change. It proves the age of the list.
const SEAL_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the number of the request.
pub(super) async fn run(answering: Answering, query: Bytes, wants_seals: bool) -> u64 {
    if let Err(error) = follow(&answering, query, wants_seals).await {
        answering.fail(error).await;
    }
    answering.number
}

async fn follow(
    answering: &Answering,
    query: Bytes,
    wants_seals: bool,
) -> Result<(), ClusterError> {
    let agent = &answering.agent;
    let bytes = u32::try_from(query.len() + STREAM_FIXED_BYTES).unwrap_or(u32::MAX);
    let _memory = [&agent.streams, &agent.memory.streams]
        .map(|memory| memory.try_acquire_many(bytes))
        .into_iter()
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| ClusterError::Overloaded)?;
    let (mut reader, sealed) = Box::pin(begin(answering, query)).await?;
    let sealed = sealed.filter(|_| wants_seals);
    if sealed.is_none() {
        let answering = answering.clone();
        reader.send_directly(Arc::new(move |rows| answering.send_now(rows)));
    }
    loop {
        let is_due = async {
            if sealed.is_some() {
                Box::pin(sleep(SEAL_INTERVAL)).await
            } else {
                pending().await
            }
        };
        if let Some((service, caller)) = &sealed {
            Box::pin(send_seal(answering, service, caller)).await;
        }
        tokio::select! {
            batch = reader.next() => Box::pin(answering.send_rows(batch?.shared().clone())).await,
            () = is_due => {}
        }
    }
}

/// Sends the first batch. Returns the service too, if that is the topic.
async fn begin(
    answering: &Answering,
    query: Bytes,
) -> Result<(FeedReader, Option<(ServiceName, Caller)>), ClusterError> {
    let Ok((Query::Feed(query), caller)) = decode_query(&query) else {
        return Err(ClusterError::UnknownRequest);
    };
    let server = &answering.agent.server;
    let caller = caller.of_client_agent();
    let read = Read {
        source: Source::Agent,
        ..Read::stale(&caller)
    };
    let first = feed::read(server, (*query).clone(), read).await?;
    answering.send_rows(first.shared().clone()).await;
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

async fn send_seal(answering: &Answering, service: &ServiceName, caller: &Caller) {
    let server = &answering.agent.server;
    let sign = || {
        let contact = server.contact();
        let role = server.shared.role();
        let view = server.shared.view();
        // Otherwise this server does not know how old its state is.
        let is_current = contact.known_leader && role.caught_up && !role.is_stuck();
        known_rights(server, caller).filter(|rights| is_current && rights.reads_catalog())?;
        let at_ms = server
            .shared
            .wall_ms()
            .saturating_sub(contact.last_contact_ms);
        let seal = Seal::of(&view, service, at_ms)?;
        Some((signatures::sign(view.connect().active()?, &seal)?, seal))
    };
    if let Some((signature, seal)) = sign() {
        answering.reply(&Reply::Seal(seal, signature)).await;
    }
}
