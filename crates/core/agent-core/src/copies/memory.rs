//! What a client agent has in memory for DNS: its views, and the answers to other queries.
//!
//! Such a query is followed if it comes again: a waiting query brings each change, until nobody has
//! used the answer for some time.

use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::codec::encode_query;
use tribune_state::feed::FeedTopic;
use tribune_state::{Answer, Body, Caller, Index, Query, Rights};

use super::{Copies, Moment};
use crate::views::{Found, TokenId};

/// The maximum number of queries that are followed.
const FOLLOWED_MAX: usize = 1024;
/// An answer that nobody has used for this time is not followed any more.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// A query that was used in this time keeps its place when others come.
const BUSY_TIME: Duration = Duration::from_secs(10);
/// How long a query waits for a change before its use is checked.
const WAIT_TIME: Duration = Duration::from_secs(60);
/// The wait after a failed read.
pub const RETRY_TIME: Duration = Duration::from_secs(1);

pub enum MemoryCopy {
    View(Found),
    /// With the time at which it came. Other permissions give another answer at the same index.
    Followed(Arc<Body>, Duration),
}

/// The followed queries. A `Task` of the driver repeats each of them until it is dropped.
pub struct DnsMemory<Task>(SortedMap<(Query, Caller), FollowedQuery<Task>>);

struct FollowedQuery<Task> {
    /// The rows, their index, and when they came.
    answer: Option<(Arc<Body>, Index, Duration)>,
    /// The permissions of the caller at that time.
    rights: Option<Rights>,
    used_at: Duration,
    _task: Task,
}

impl<Task> Default for DnsMemory<Task> {
    fn default() -> Self {
        DnsMemory(SortedMap::new())
    }
}

impl<Task> DnsMemory<Task> {
    /// The copy that answers a query; none if a server should be asked.
    pub fn find(
        &mut self,
        copies: &mut Copies,
        moment: &Moment,
        query: &Query,
        (caller, token): (&Caller, &TokenId),
    ) -> Option<MemoryCopy> {
        if let Some(topic) = view_topic(copies, query) {
            let found = copies.view(moment, &topic, token)?;
            return (found.age.is_none() || !moment.is_connected)
                .then_some(MemoryCopy::View(found));
        }
        let followed = self.0.get_mut(&(query.clone(), caller.clone()))?;
        followed.used_at = moment.now;
        followed
            .answer
            .clone()
            .map(|(body, _, at)| MemoryCopy::Followed(body, at))
    }

    /// A query has found no copy. `follow` starts its task, with the longest wait for a change.
    pub fn note_miss(
        &mut self,
        copies: &mut Copies,
        now: Duration,
        key: (Query, Caller),
        follow: impl FnOnce(Duration) -> Task,
    ) {
        // A question may be the only one of its kind, such as for a name that does not exist.
        if copies.answers.find(&encode_query(&key.0, &key.1)).is_none() {
            return;
        }
        if let Some(topic) = view_topic(copies, &key.0) {
            copies.views.want(now, topic, &key.1);
        } else if !self.0.contains_key(&key) && self.make_room(now) {
            let wait = copies.rights.ttl().map_or(WAIT_TIME, |ttl| ttl / 2);
            let _task = follow(wait.clamp(RETRY_TIME, WAIT_TIME));
            self.0.insert(
                key,
                FollowedQuery {
                    answer: None,
                    rights: None,
                    used_at: now,
                    _task,
                },
            );
        }
    }

    /// A task has finished a read, and then resolved the caller's permissions. Returns the index to
    /// wait on next; none if nobody needs the query any more.
    pub fn update(
        &mut self,
        copies: &Copies,
        now: Duration,
        key: &(Query, Caller),
        answer: Option<Answer>,
        is_denied: bool,
        rights: Option<Rights>,
    ) -> Option<Index> {
        let followed = self.0.get_mut(key)?;
        if answer.is_some() || is_denied || !copies.rights.keeps_answer(rights == followed.rights) {
            if followed.used_at + IDLE_MAX < now {
                self.0.remove(key);
                return None;
            }
            followed.answer = answer.map(|answer| (Arc::new(answer.body), answer.index, now));
            followed.rights = rights;
        }
        Some(
            followed
                .answer
                .as_ref()
                .map_or(Index(0), |(_, index, _)| *index),
        )
    }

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

/// The topic of a query, if a view is the way to keep its answer.
fn view_topic(copies: &Copies, query: &Query) -> Option<FeedTopic> {
    FeedTopic::of(query).filter(|topic| !copies.views.is_paused(topic))
}
