//! Answers DNS from the copies that the core selects, and repeats the queries that it follows.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::copies::{MemoryCopy, RETRY_TIME};
use tribune_agent_core::views::TokenId;
use tribune_base::task::boxed;
use tribune_cluster::{ClusterError, Consistency, Memory, Read, Wait};
use tribune_state::listing::KnownService;
use tribune_state::{Body, Caller, Index, Query};

use super::reads::Reader;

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

    fn find(&self, query: &Query) -> Option<MemoryCopy> {
        let caller = (&self.caller, &self.token);
        self.reader
            .store
            .step(|it, moment| it.dns.find(&mut it.copies, moment, query, caller))
    }
}

impl Memory for AgentMemory {
    fn answer(&self, query: &Query) -> Option<Body> {
        let Reader { link, store, .. } = &*self.reader;
        match self.find(query) {
            Some(MemoryCopy::View(found)) => Some(store.answer(&found, query, &self.caller)?.body),
            Some(MemoryCopy::Followed(body, _)) => Some(Body::clone(&body)),
            None => {
                let key = || (query.clone(), self.caller.clone());
                let spawn = |max| {
                    link.runtime
                        .spawn(boxed(follow(self.reader.clone(), key(), max)))
                };
                let start = |max| AbortOnDropHandle::new(spawn(max));
                store.step(|it, moment| it.dns.note_miss(&mut it.copies, moment.now, key(), start));
                None
            }
        }
    }

    fn known_services(&self) -> Vec<KnownService> {
        self.reader
            .store
            .step(|it, moment| it.copies.known_services(moment, &self.caller))()
    }

    fn index(&self, query: &Query) -> Option<Index> {
        match self.find(query)? {
            MemoryCopy::View(found) => Some(Index(found.version)),
            MemoryCopy::Followed(_, at) => at.as_nanos().try_into().ok().map(Index),
        }
    }
}

async fn follow(reader: Arc<Reader>, key: (Query, Caller), max: Duration) {
    let store = &reader.store;
    let mut next = Some(Index(0));
    // Once the agent is stopping, queries no longer wait.
    while let Some(index) = next.filter(|_| !reader.ending.is_cancelled()) {
        let wait = (index.0 > 0).then_some(Wait { index, max });
        let result = reader
            .read(
                key.0.clone(),
                Read {
                    wait,
                    ..Read::stale(&key.1)
                },
            )
            .await;
        let rights = store.rights(&key.1, Consistency::Stale).await.ok();
        let is_denied = matches!(result, Err(ClusterError::Denied(_)));
        let rows = result.as_ref().ok().map(|shared| shared.answer().clone());
        next = store.step(|it, at| {
            it.dns
                .update(&it.copies, at.now, &key, rows, is_denied, rights)
        });
        if result.is_err() {
            sleep(RETRY_TIME).await;
        }
    }
}
