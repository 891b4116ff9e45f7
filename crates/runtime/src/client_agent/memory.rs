//! What a client agent has in memory for DNS: its views, and the answers to other queries.
//!
//! Such a query is followed if it comes again: a waiting query brings each change, until nobody has
//! used the answer for some time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::views::{Found, TokenId};
use tribune_state::codec::encode_query;
use tribune_state::feed::FeedTopic;
use tribune_state::listing::KnownService;
use tribune_state::{Body, Caller, Index, Query};

use super::reads::read_rows;
use super::{Shared, views};
use crate::cluster::{ClusterError, Consistency, Memory, Read, Wait};
use crate::shared::SharedAnswer;

/// The maximum number of queries that are followed.
const FOLLOWED_MAX: usize = 1024;

/// An answer that nobody has used for this time is not followed any more.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// A query that was used in this time keeps its place when others come.
const BUSY_TIME: Duration = Duration::from_secs(10);

/// How long a query waits for a change before its use is checked.
const WAIT_TIME: Duration = Duration::from_secs(60);

/// The wait after a failed read.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// A read.
type Key = (Query, Caller);

/// The queries that are followed.
#[derive(Debug, Default)]
pub(super) struct FollowedQueries(BTreeMap<Key, FollowedQuery>);

#[derive(Debug)]
struct FollowedQuery {
    /// None until the first answer.
    answer: Option<Arc<SharedAnswer>>,
    /// When it came. Other rights give another answer at the same index.
    answered_at: Duration,
    used_at: Duration,
    _task: AbortOnDropHandle<()>,
}

impl FollowedQueries {
    /// Makes room for another query. False if all are in use.
    fn make_room(&mut self, now: Duration) -> bool {
        if self.0.len() < FOLLOWED_MAX {
            return true;
        }
        let oldest = self.0.iter().min_by_key(|(_, entry)| entry.used_at);
        let oldest = oldest.filter(|(_, entry)| entry.used_at + BUSY_TIME < now);
        let oldest = oldest.map(|(key, _)| key.clone());
        oldest.is_some_and(|key| self.0.remove(&key).is_some())
    }
}

pub(super) struct AgentMemory {
    shared: Arc<Shared>,
    caller: Caller,
    token: TokenId,
}

impl AgentMemory {
    pub fn new(shared: Arc<Shared>, caller: Caller) -> AgentMemory {
        AgentMemory { shared, token: caller.digest(), caller }
    }

    /// The topic of a query, if a view is the way to keep its answer.
    fn topic(&self, query: &Query) -> Option<FeedTopic> {
        FeedTopic::of(query).filter(|topic| !views::step(&self.shared, |it, _| it.is_paused(topic)))
    }

    /// None if a server should be asked.
    fn view(&self, topic: &FeedTopic) -> Option<Found> {
        let found = views::find(&self.shared, topic, &self.token)?;
        (found.age.is_none() || !self.shared.state().requests.is_connected()).then_some(found)
    }

    /// One question may be the only one of its kind, such as for a name that does not exist.
    fn is_repeated(&self, query: &Query) -> bool {
        self.shared.answers().find(&encode_query(query, &self.caller)).is_some()
    }
}

impl Memory for AgentMemory {
    fn answer(&self, query: &Query) -> Option<Body> {
        if let Some(topic) = self.topic(query) {
            let found = self.view(&topic);
            if found.is_none() && self.is_repeated(query) {
                views::step(&self.shared, |views, now| views.want(now, topic, &self.caller));
            }
            return Some(views::answer(&self.shared, &found?, query, &self.caller)?.body);
        }
        let (shared, key) = (&self.shared, (query.clone(), self.caller.clone()));
        let now = shared.clock.now();
        let mut followed = shared.followed();
        if let Some(known) = followed.0.get_mut(&key) {
            known.used_at = now;
            return known.answer.as_ref().map(|answer| answer.answer().body.clone());
        }
        if self.is_repeated(query) && followed.make_room(now) {
            let task = shared.runtime.spawn(follow(shared.clone(), key.clone()));
            let task = AbortOnDropHandle::new(task);
            followed.0.insert(
                key,
                FollowedQuery { answer: None, answered_at: now, used_at: now, _task: task },
            );
        }
        None
    }

    fn known_services(&self) -> Vec<KnownService> {
        views::known_services(&self.shared, &self.caller)
    }

    fn index(&self, query: &Query) -> Option<Index> {
        if let Some(topic) = self.topic(query) {
            return Some(Index(self.view(&topic)?.version));
        }
        let mut followed = self.shared.followed();
        let known = followed.0.get_mut(&(query.clone(), self.caller.clone()))?;
        known.used_at = self.shared.clock.now();
        known.answer.as_ref().and(u64::try_from(known.answered_at.as_nanos()).ok()).map(Index)
    }
}

/// Replaces the answer to a query. False if nobody needs it any more.
fn update(shared: &Shared, key: &Key, answer: Option<Arc<SharedAnswer>>) -> bool {
    let mut followed = shared.followed();
    let Some(known) = followed.0.get_mut(key) else { return false };
    if known.used_at + IDLE_MAX < shared.clock.now() {
        followed.0.remove(key);
        return false;
    }
    (known.answer, known.answered_at) = (answer, shared.clock.now());
    true
}

async fn follow(shared: Arc<Shared>, key: Key) {
    let (mut index, mut granted) = (Index(0), None);
    let max = shared.rights.ttl().map_or(WAIT_TIME, |ttl| (ttl / 2).clamp(RETRY_TIME, WAIT_TIME));
    // At the end of the agent, queries no longer wait.
    while !shared.ending.is_cancelled() {
        let wait = (index.0 > 0).then_some(Wait { index, max });
        let answer = read_rows(&shared, key.0.clone(), Read { wait, ..Read::stale(&key.1) }).await;
        let rights = super::rights::of(&shared, &key.1, Consistency::Stale).await.ok();
        let is_lost = matches!(answer, Err(ClusterError::Denied(_)))
            || rights != granted && !shared.rights.allows_when_down();
        let (answer, has_failed) = (answer.as_ref().ok().cloned(), answer.is_err());
        if !has_failed || is_lost {
            (index, granted) =
                (answer.as_ref().map_or(Index(0), |found| found.answer().index), rights);
            if !update(&shared, &key, answer) {
                return;
            }
        }
        if has_failed {
            sleep(RETRY_TIME).await;
        }
    }
}
