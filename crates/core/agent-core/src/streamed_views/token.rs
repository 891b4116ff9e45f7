//! Tracks which of a client agent's cached data one ACL token may read.
//!
//! The agent caches data in *views*. Each view holds one *topic*, such as a service or a key
//! prefix, as it was read in one *scope*, which is a cluster and a set of permissions. The agent
//! also follows a stream of updates about each token, so that it learns when a token is revoked.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::Caller;
use tribune_state::feed::{FeedTopic, Position, Scope};

use super::view::{Stream, TopicView};

/// How long after a token's permissions were last confirmed the agent may receive new data, and
/// still serve that data to the token.
///
/// The agent receives data on one stream, and changes to a token's permissions on another. Once the
/// permissions stream has broken, newer data is hidden from the token, which may have been revoked.
/// In an outage both streams break, but not at exactly the same moment. Without this short grace
/// period, a last-moment update would make the cached data unusable for the whole outage.
const LOSS_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Token {
    /// The token's secret. It is not saved, so it is `None` after a restart until a client sends
    /// it.
    pub caller: Option<Caller>,
    /// How far the agent has got in the servers' stream of updates about this ACL token.
    ///
    /// The value also identifies the token's permissions at that point. The token may read only
    /// cached data that was fetched with the same permissions.
    pub position: Option<Position>,
    pub expires_ms: Option<u64>,
    /// The state of the agent's subscription to changes of this token's permissions.
    pub stream: Stream,
    /// The data that a server has allowed the token to read, such as one service or one key prefix.
    /// Each value is the time at which the token last asked for that data.
    pub topics: SortedMap<FeedTopic, Duration>,
}

impl Token {
    pub fn scope(&self) -> Option<Scope> {
        self.position?.scope
    }

    /// Returns true if this ACL token has access to a given entry in the agent's cache.
    ///
    /// `topic` says what the entry holds, such as a service. A server must have allowed the token
    /// to read that data. `scope` is the cluster and the permissions with which the entry was
    /// fetched, and must equal the token's own.
    pub fn reads(&self, topic: &FeedTopic, scope: Scope) -> bool {
        self.scope() == Some(scope) && self.topics.contains_key(topic)
    }

    /// Returns true if the cached data in `view` may be served to this ACL token at the time
    /// `wall_ms`. The token must not have expired. The agent must also know that the token was
    /// still valid when the data last changed, so that a revoked token cannot see newer data.
    pub fn is_valid_for(&self, view: &TopicView, wall_ms: u64) -> bool {
        let is_expired = self.expires_ms.is_some_and(|at_ms| wall_ms >= at_ms);
        self.is_confirmed_for(view) && !is_expired
    }

    /// Returns true if this ACL token is known to have been valid when the cached data in `view`
    /// last changed.
    ///
    /// A server tells the agent over a stream when the token is revoked. If that stream broke
    /// before the data changed, the agent may have missed a revocation, so the token must not see
    /// the new data.
    pub fn is_confirmed_for(&self, view: &TopicView) -> bool {
        if self.stream.is_live {
            return true;
        }
        let Some(changed_at) = view.changed_at else {
            return true;
        };
        // The cached data has changed since the agent started, so the token must have been verified
        // at the time of that change. A token without its secret (`caller`) was restored from disk,
        // and was last verified before the start. For other tokens, allow a gap of `LOSS_TIME_MAX`,
        // because in an outage the token's updates may stop slightly earlier than the data's.
        let is_from_disk = self.caller.is_none();
        !is_from_disk && changed_at <= self.stream.confirmed.at + LOSS_TIME_MAX
    }
}
