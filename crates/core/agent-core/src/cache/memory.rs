//! Lets a client agent answer DNS queries from its memory, without asking a server.
//!
//! There are two sources. A *view* is a local copy of some data, which the servers' stream of
//! changes keeps up to date. A query that no view can answer is *followed* once it is repeated: a
//! blocking query keeps its answer up to date, until nobody has used the answer for some time.

use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::codec::encode_query;
use tribune_state::feed::FeedTopic;
use tribune_state::{Answer, Body, Caller, Index, Permissions, Query};

use super::{CacheContext, ClientCache};
use crate::streamed_views::{Found, TokenId};

/// The maximum number of DNS answers that the agent keeps up to date. Each one needs a blocking
/// query of its own.
const FOLLOWED_MAX: usize = 1024;
/// If nobody has used a cached answer for this long, the agent stops keeping it up to date.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// A cached answer that was used this recently is not evicted to make room for another one.
const BUSY_TIME: Duration = Duration::from_secs(10);
/// The maximum wait of a blocking query that keeps a cached answer up to date. When it returns, the
/// agent checks whether the answer is still in use.
const WAIT_TIME: Duration = Duration::from_secs(60);
/// The pause before a failed read from the servers is retried.
pub const RETRY_TIME: Duration = Duration::from_secs(1);

/// Cluster data in the agent's memory from which a DNS query can be answered.
pub enum CachedDnsAnswer {
    /// An answer from catalog data that the agent mirrors in memory. The servers stream their
    /// changes to the agent to keep that data up to date.
    View(Found),
    /// An answer that a blocking query keeps up to date, and the time when it arrived.
    ///
    /// To tell whether the answer has changed, compare the arrival time rather than the index. A
    /// change of ACL permissions can alter the answer without changing its index.
    Followed(Arc<Body>, Duration),
}

/// The cached answers for DNS that blocking queries keep up to date, by query and token. Each entry
/// owns a `Task` that repeats its blocking query. Dropping the entry stops the task.
pub struct DnsMemory<Task> {
    queries: SortedMap<(Query, Caller), FollowedQuery<Task>>,
}

struct FollowedQuery<Task> {
    /// The latest answer to the query, or `None` before the first one. The answer is also cleared
    /// if a server denies the query. Unless `acl.down_policy` is `allow`, the same happens if the
    /// token's permissions change while no server is reachable.
    answer: Option<StoredAnswer>,
    /// The permissions that the caller had when the answer was stored.
    permissions: Option<Permissions>,
    used_at: Duration,
    _task: Task,
}

struct StoredAnswer {
    body: Arc<Body>,
    index: Index,
    arrived_at: Duration,
}

impl<Task> Default for DnsMemory<Task> {
    fn default() -> Self {
        DnsMemory {
            queries: SortedMap::new(),
        }
    }
}

impl<Task> DnsMemory<Task> {
    /// Returns cached data that can answer `query`, or `None` if a server should be asked.
    pub fn find(
        &mut self,
        cache: &mut ClientCache,
        context: &CacheContext,
        query: &Query,
        (caller, token): (&Caller, &TokenId),
    ) -> Option<CachedDnsAnswer> {
        if let Some(topic) = view_topic(cache, query) {
            let found = cache.view(context, &topic, token)?;
            // `found` is the agent's local copy of the data. Its `age` is the time since it was
            // last known to be current, or `None` while a server keeps it up to date. If the copy
            // may be stale and a server is reachable, let the caller ask that server.
            let is_stale = found.age.is_some();
            if is_stale && context.is_connected {
                return None;
            }
            return Some(CachedDnsAnswer::View(found));
        }
        let followed = self.queries.get_mut(&(query.clone(), caller.clone()))?;
        followed.used_at = context.now;
        let stored = followed.answer.as_ref()?;
        Some(CachedDnsAnswer::Followed(
            stored.body.clone(),
            stored.arrived_at,
        ))
    }

    /// Called when a DNS query could not be answered from up-to-date data in memory. If the query
    /// has been answered before, the agent starts keeping its result up to date, preferably as a
    /// view.
    ///
    /// If no view is possible, this calls `follow`, which must spawn a task that repeats a blocking
    /// query. The closure's argument is the `wait` time for that query.
    pub fn note_miss(
        &mut self,
        cache: &mut ClientCache,
        now: Duration,
        key: (Query, Caller),
        follow: impl FnOnce(Duration) -> Task,
    ) {
        // A query that we see for the first time may be a one-off, such as a lookup of a mistyped
        // name, and is not worth a subscription or a blocking query. `cache.answers` remembers the
        // servers' last answers to queries, so it shows whether this query is a repeat.
        let (query, caller) = &key;
        let is_repeated = cache.answers.find(&encode_query(query, caller)).is_some();
        if !is_repeated {
            return;
        }
        if let Some(topic) = view_topic(cache, query) {
            cache.views.want(now, topic, caller);
            return;
        }
        if self.queries.contains_key(&key) {
            return;
        }
        let has_room = self.make_room(now);
        if !has_room {
            return;
        }

        // The token's permissions are cached with a TTL, and the background task looks them up
        // again each time its blocking query returns. Let the query block for half of that TTL,
        // within fixed limits, so that the next lookup normally comes before the cached permissions
        // expire.
        let wait = cache.permissions.ttl().map_or(WAIT_TIME, |ttl| ttl / 2);
        let followed = FollowedQuery {
            answer: None,
            permissions: None,
            used_at: now,
            _task: follow(wait.clamp(RETRY_TIME, WAIT_TIME)),
        };
        self.queries.insert(key, followed);
    }

    /// Stores the result of a blocking query that keeps a cached answer up to date. Returns the
    /// index to block on next, or `None` if the answer is not needed any more.
    ///
    /// `answer` is `None` if the query failed. `is_denied` then tells a server's refusal, which
    /// clears the cached answer, from an outage. `permissions` are those of the query's token,
    /// looked up after the query returned.
    pub fn update(
        &mut self,
        cache: &ClientCache,
        now: Duration,
        key: &(Query, Caller),
        answer: Option<Answer>,
        is_denied: bool,
        permissions: Option<Permissions>,
    ) -> Option<Index> {
        let followed = self.queries.get_mut(key)?;
        // If no server could be reached, keep serving the old answer, provided that the token's
        // permissions are unchanged or `acl.down_policy` is `allow`.
        let is_unreachable = answer.is_none() && !is_denied;
        let keeps_old_answer = is_unreachable && {
            let has_same_permissions = permissions == followed.permissions;
            cache.permissions.keeps_answer(has_same_permissions)
        };
        if !keeps_old_answer {
            // Stop caching this query if no DNS client has used it for `IDLE_MAX`. This check is
            // skipped while we keep an old answer through a server outage, because a client may
            // need that answer again, and we could not fetch it.
            if followed.used_at + IDLE_MAX < now {
                self.queries.remove(key);
                return None;
            }
            followed.answer = answer.map(|answer| StoredAnswer {
                body: Arc::new(answer.body),
                index: answer.index,
                arrived_at: now,
            });
            followed.permissions = permissions;
        }
        match &followed.answer {
            Some(stored) => Some(stored.index),
            // A query with index 0 returns at once.
            None => Some(Index(0)),
        }
    }

    /// Evicts the least recently used query if the limit is reached. Returns false if there is no
    /// room because all queries are in use.
    fn make_room(&mut self, now: Duration) -> bool {
        if self.queries.len() < FOLLOWED_MAX {
            return true;
        }
        let oldest = self.queries.iter().min_by_key(|(_, entry)| entry.used_at);
        let Some((key, entry)) = oldest else {
            return false;
        };
        if now <= entry.used_at + BUSY_TIME {
            return false;
        }
        let key = key.clone();
        self.queries.remove(&key).is_some()
    }
}

/// Returns the topic to subscribe to, so that the servers stream the data for `query` to this
/// agent.
///
/// Returns `None` if this kind of query has no topic. It also does so for a while after the topic's
/// data proved too large, or a server refused to stream it.
fn view_topic(cache: &ClientCache, query: &Query) -> Option<FeedTopic> {
    FeedTopic::of(query).filter(|topic| !cache.views.is_paused(topic))
}
