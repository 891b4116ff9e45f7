//! Answers DNS queries from the memory of a client agent, without asking a server.
//!
//! An answer has one of two sources. A local view is the agent's copy of some cluster data, which
//! the servers keep up to date. A query that no view covers is "followed": a background task keeps
//! its answer current with blocking queries.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::cache::{CachedDnsAnswer, RETRY_TIME};
use tribune_agent_core::streamed_views::TokenId;
use tribune_base::task::boxed;
use tribune_cluster::{ClusterError, Consistency, Memory, Read, Wait};
use tribune_state::paged_lists::KnownService;
use tribune_state::{Body, Caller, Index, Query};

use super::reads::Reader;

/// The index with which a loop of blocking queries starts. It means that there is no answer yet, so
/// the first query returns at once.
const NO_ANSWER_YET: Index = Index(0);

/// Answers queries from a client agent's cache, without asking a server. It returns only what the
/// token of `caller` may read.
pub(super) struct AgentMemory {
    reader: Arc<Reader>,
    caller: Caller,
    /// The digest of the caller's token.
    token: TokenId,
}

impl AgentMemory {
    pub fn new(reader: Arc<Reader>, caller: Caller) -> AgentMemory {
        AgentMemory {
            reader,
            token: caller.digest(),
            caller,
        }
    }

    fn find(&self, query: &Query) -> Option<CachedDnsAnswer> {
        let caller_and_token = (&self.caller, &self.token);
        self.reader.store.step(|state, context| {
            state
                .dns
                .find(&mut state.cache, context, query, caller_and_token)
        })
    }

    /// Records that a query could not be answered from the cache. If the query is a repeated one,
    /// the agent starts to keep its answer up to date in the background.
    fn note_miss(&self, query: &Query) {
        self.reader.store.step(|state, context| {
            let key = (query.clone(), self.caller.clone());
            state
                .dns
                .note_miss(&mut state.cache, context.now, key, |wait_max| {
                    self.start_following(query, wait_max)
                });
        });
    }

    /// Starts the task that keeps the answer to a query current.
    fn start_following(&self, query: &Query, wait_max: Duration) -> AbortOnDropHandle<()> {
        let key = (query.clone(), self.caller.clone());
        let task = boxed(follow(self.reader.clone(), key, wait_max));
        AbortOnDropHandle::new(self.reader.link.runtime.spawn(task))
    }
}

impl Memory for AgentMemory {
    fn answer(&self, query: &Query) -> Option<Body> {
        let store = &self.reader.store;
        match self.find(query) {
            Some(CachedDnsAnswer::View(found)) => {
                Some(store.answer(&found, query, &self.caller)?.body)
            }
            Some(CachedDnsAnswer::Followed(body, _)) => Some(Body::clone(&body)),
            None => {
                self.note_miss(query);
                None
            }
        }
    }

    fn known_services(&self) -> Vec<KnownService> {
        let list_services = self
            .reader
            .store
            .step(|state, context| state.cache.known_services(context, &self.caller));
        // Building the list is slow, so it happens after the store is unlocked.
        list_services()
    }

    /// Returns a number that changes whenever the answer to `query` may have changed. It is only
    /// good for that comparison, and is not a Raft index.
    fn index(&self, query: &Query) -> Option<Index> {
        match self.find(query)? {
            CachedDnsAnswer::View(found) => Some(Index(found.version)),
            // Callers compare this number to notice that the answer has changed, so use the time at
            // which the answer arrived. Its Raft index would not do, because a change of
            // permissions can give a different answer at the same index.
            CachedDnsAnswer::Followed(_, arrived_at) => {
                arrived_at.as_nanos().try_into().ok().map(Index)
            }
        }
    }
}

/// Repeats a blocking query and stores each answer, until nobody needs the query any more.
async fn follow(reader: Arc<Reader>, key: (Query, Caller), wait_max: Duration) {
    let store = &reader.store;
    let (query, caller) = &key;
    let mut next_index = Some(NO_ANSWER_YET);
    while let Some(index) = next_index {
        // Once the agent is stopping, queries no longer block, so this loop would spin.
        if reader.ending.is_cancelled() {
            return;
        }

        let waits_for_change = index != NO_ANSWER_YET;
        let read = Read {
            wait: waits_for_change.then_some(Wait {
                index,
                max: wait_max,
            }),
            ..Read::stale(caller)
        };
        let result = reader.read(query.clone(), read).await;
        let permissions = store.permissions(caller, Consistency::Stale).await.ok();
        let is_denied = matches!(result, Err(ClusterError::Denied(_)));
        let answer = result.as_ref().ok().map(|shared| shared.answer().clone());
        // Store the new answer in the DNS cache. If the read has failed, `answer` is `None` and the
        // old answer normally stays. It is dropped if the token was denied (`is_denied`), and may
        // be dropped if the token's `permissions` have changed or are unknown.
        //
        // The result is the index for the next blocking query, or `None` if DNS clients have
        // stopped using this query.
        next_index = store.step(|state, context| {
            state.dns.update(
                &state.cache,
                context.now,
                &key,
                answer,
                is_denied,
                permissions,
            )
        });
        if result.is_err() {
            sleep(RETRY_TIME).await;
        }
    }
}
