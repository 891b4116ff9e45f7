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

/// How long after the last update about an ACL token the cached data may change, and still be
/// served to that token.
///
/// Token updates and data updates arrive on separate streams. When the connection is lost, the
/// streams end up to this far apart, which should not lock the token out of the cache.
const LOSS_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Token {
    /// The token's secret. It is not saved, so it is `None` after a restart until a client sends
    /// it.
    pub caller: Option<Caller>,
    /// The position in the servers' log of changes at which this token's permissions were last
    /// confirmed. It includes a fingerprint of the token's ACL rules.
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

    /// True if this token uses the cache entry for `topic` and `scope`. A server must have allowed
    /// the token to read `topic`, and `scope` must match the token's cluster and ACL permissions.
    pub fn reads(&self, topic: &FeedTopic, scope: Scope) -> bool {
        self.scope() == Some(scope) && self.topics.contains_key(topic)
    }

    /// True if the cached data in `view` may be served to this token at the time `wall_ms`. The
    /// token must not have expired, and must be known to have been valid when the data last
    /// changed.
    pub fn is_valid_for(&self, view: &TopicView, wall_ms: u64) -> bool {
        let is_expired = self.expires_ms.is_some_and(|at_ms| wall_ms >= at_ms);
        self.is_confirmed_for(view) && !is_expired
    }

    /// True if this ACL token is known to have been valid when the cached data in `view` last
    /// changed. If the agent stopped hearing about the token before that change, the token may have
    /// been revoked, and must not see the new data.
    pub fn is_confirmed_for(&self, view: &TopicView) -> bool {
        if self.stream.is_live {
            return true;
        }
        let Some(changed_at) = view.changed_at else {
            return true;
        };
        // A token that was loaded from disk (`caller` is `None`) has not been verified since the
        // restart. So it must not see data that has changed since then.
        let is_from_disk = self.caller.is_none();
        !is_from_disk && changed_at <= self.stream.confirmed.at + LOSS_TIME_MAX
    }
}
