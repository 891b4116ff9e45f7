//! Keeps a client agent's cache up to date with a stream of changes from a server. A stream serves
//! either one *local view* (the agent's copy of some data, such as one service's instances) or the
//! permissions of one token. After a lost connection, the stream resumes on the next server from
//! the position it had reached.
//!
//! When a stream ends, the cache is told why:
//! - `lose`: the stream has broken off, so the data counts as stale.
//! - `delay`: the server is too busy, so the data stays but gets no updates for a while.
//! - `refuse`: the server cannot provide the stream, so the data is dropped.
//! - `revoke`: the token was denied, so it may no longer read the data.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_agent_core::streamed_views::StreamId;
use tribune_base::entropy::random_u64;
use tribune_cluster::feed_streams::batch_of;
use tribune_cluster::{ClusterError, Consistency};
use tribune_replica::blocking_reads::wait_time;
use tribune_rpc::agent_message::{AgentWork, Reply};
use tribune_state::codec::encode_query;
use tribune_state::feed::FeedQuery;
use tribune_state::{Caller, Query};

use super::store::{CacheStore, StoreState};
use crate::server_connection::ReceivedAnswer;

/// The pause before a stream restarts, so that one that keeps ending cannot keep a server busy.
const RESTART_PAUSE: Duration = Duration::from_millis(100);
/// How long the agent waits before it asks again for a stream of changes to its cached data, if the
/// server was too busy to provide one. Jitter is added to this time.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(10);

/// Runs the stream `id`, on which a server sends changes to some of the agent's cached data.
/// Restarts the stream whenever it ends, for as long as the cache needs it.
pub(super) async fn run(store: Arc<CacheStore>, id: StreamId) {
    while let Some((query, caller)) = store.step(|state, _| state.cache.views.subscription(&id)) {
        // Most streams keep one piece of cached data up to date, such as one service's instances,
        // and `topic` names that data. A stream that only watches a token's permissions has no
        // topic. If the server denies the stream, the code below revokes the token's access to
        // `topic`, or to all cached data if `topic` is `None`.
        let topic = query.topics.first().cloned();
        let result = follow(&store, &id, query, &caller).await;
        let is_overloaded = matches!(
            result,
            Err(ClusterError::Overloaded | ClusterError::TooManyWait)
        );
        store.step(|StoreState { cache, .. }, context| {
            // The stream has ended, so the cached data that it updated is getting stale. The age of
            // that data is measured from the server's last message (`heard`).
            cache.views.lose(&id, context.heard);
            match result {
                Ok(()) | Err(ClusterError::NoLeader | ClusterError::LeadershipLost) => {}
                // The server is too busy to stream changes to this agent, so the cached data gets
                // no updates for a while. Keep that data, but wake the blocking queries that wait
                // for it to change, so that they wait at a server instead. Otherwise they would
                // miss changes.
                Err(_) if is_overloaded => cache.views.delay(&id),
                // If the server does not know the token, the token loses access to all cached data,
                // and not only to the data that this stream updates.
                Err(ClusterError::Denied(denial)) if denial.is_unknown_token() => {
                    let all_topics = None;
                    cache.revoke(all_topics, &caller)
                }
                Err(ClusterError::Denied(_)) => cache.revoke(topic.as_ref(), &caller),
                Err(error) => {
                    tracing::debug!(
                        ?topic, %error,
                        "a local view is unavailable: its reads go to the servers"
                    );
                    // The server cannot provide this stream of changes, so the cached data that
                    // depends on it cannot be kept current. Drop that data. For a while, reads of
                    // it go to the servers, and the agent does not try to cache it again.
                    cache.views.refuse(context.now, &id);
                }
            }
        });

        let pause = if is_overloaded {
            wait_time(OVERLOAD_PAUSE, random_u64())
        } else {
            RESTART_PAUSE
        };
        sleep(pause).await;
    }
}

/// Opens a stream of changes from a server, and applies each change to the agent's cache. Returns
/// when the stream ends or must be restarted.
async fn follow(
    store: &Arc<CacheStore>,
    id: &StreamId,
    query: FeedQuery,
    caller: &Caller,
) -> Result<(), ClusterError> {
    let query = encode_query(&Query::Feed(Box::new(query)), caller);
    // A keeper stores services for other agents to use while no server is reachable. It needs
    // seals, which are lists of a service's instances that a server has signed.
    let wants_seals = store.config.is_keeper;
    let (mut answers, _active_request) =
        store.link.stream(&AgentWork::Follow { query, wants_seals });
    // The agent sometimes resends a request to a second server, and a failure then leaves it
    // uncertain whether the first server has applied the request. That cannot happen here, because
    // a streaming request is never resent.
    let is_uncertain = false;
    while let Some(answer) = answers.recv().await {
        match answer.into_result(is_uncertain)? {
            ReceivedAnswer::Rows(rows) => {
                let batch = batch_of(rows.decode().await?)?;
                let log_position = batch.shared().answer().at;
                // `batch` holds the changes that the server has just sent. If they show that the
                // permissions of the caller's ACL token have changed, remove the old permissions
                // from the agent's cache.
                let has_changed_permissions = store
                    .lock()
                    .cache
                    .forget_changed_permissions(caller, &batch);
                // The cache records when each batch of changes arrived. It withholds a batch from a
                // token that was last confirmed long before that time, because the token may have
                // been revoked in between. On a busy machine, this task may run long after the
                // batch arrived, so the current time could lock out valid tokens. Use the time of
                // the server's last message instead.
                let received_at = store.link.context().heard.at;
                let may_continue = store.step(|state, _| {
                    state
                        .cache
                        .views
                        .receive(received_at, id, caller, &batch, log_position)
                });
                if !may_continue {
                    // The token's permissions or the cluster have changed, so restart the stream.
                    break;
                }
                if has_changed_permissions {
                    // Fetch the token's permissions again, so that the cache has the new ones.
                    let _ = Box::pin(store.permissions(caller, Consistency::Stale)).await;
                }
            }
            ReceivedAnswer::Reply(reply) => {
                if let Reply::Seal(seal, signature) = &*reply {
                    store.step(|state, _| {
                        state.cache.views.seal(id, seal.clone(), signature.clone())
                    });
                }
            }
        }
    }
    Ok(())
}
