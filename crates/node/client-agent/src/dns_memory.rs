//! Answers DNS queries from the local copies of a client agent. For a query that no local view
//! covers, a background task keeps the answer current with blocking queries.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::cache::{CachedDnsAnswer, RETRY_TIME};
use tribune_agent_core::views::TokenId;
use tribune_base::task::boxed;
use tribune_cluster::{ClusterError, Consistency, Memory, Read, Wait};
use tribune_state::listing::KnownService;
use tribune_state::{Body, Caller, Index, Query};

use super::reads::Reader;

/// The data that a client agent can show one caller without asking a server.
pub(super) struct AgentMemory {
    reader: Arc<Reader>,
    caller: Caller,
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
        let caller = (&self.caller, &self.token);
        self.reader
            .store
            .step(|state, context| state.dns.find(&mut state.cache, context, query, caller))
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
                store.step(|state, context| {
                    let key = (query.clone(), self.caller.clone());
                    state
                        .dns
                        .note_miss(&mut state.cache, context.now, key, |wait_max| {
                            self.start_following(query, wait_max)
                        });
                });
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

    fn index(&self, query: &Query) -> Option<Index> {
        match self.find(query)? {
            CachedDnsAnswer::View(found) => Some(Index(found.version)),
            CachedDnsAnswer::Followed(_, at) => at.as_nanos().try_into().ok().map(Index),
        }
    }
}

/// Repeats a blocking query and stores each answer, until nobody needs the query any more.
async fn follow(reader: Arc<Reader>, key: (Query, Caller), max: Duration) {
    let store = &reader.store;
    let (query, caller) = &key;
    let mut next = Some(Index(0));
    while let Some(index) = next {
        // Once the agent is stopping, queries no longer block, so this loop would spin.
        if reader.ending.is_cancelled() {
            return;
        }

        let read = Read {
            wait: (index.0 > 0).then_some(Wait { index, max }),
            ..Read::stale(caller)
        };
        let result = reader.read(query.clone(), read).await;
        let permissions = store.permissions(caller, Consistency::Stale).await.ok();
        let is_denied = matches!(result, Err(ClusterError::Denied(_)));
        let rows = result.as_ref().ok().map(|shared| shared.answer().clone());
        next = store.step(|state, context| {
            state.dns.update(
                &state.cache,
                context.now,
                &key,
                rows,
                is_denied,
                permissions,
            )
        });
        if result.is_err() {
            sleep(RETRY_TIME).await;
        }
    }
}
