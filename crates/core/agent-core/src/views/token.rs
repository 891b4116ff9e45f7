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

/// When the connection to a server is lost, all update streams on it end within this time of each
/// other. So a token may still read cached data that changed up to this long after a server last
/// confirmed the token.
const LOSS_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Token {
    /// The token's secret. It is not saved, so it is `None` after a restart until a client sends
    /// it.
    pub caller: Option<Caller>,
    /// The point in the servers' stream of changes at which a server last reported on this token.
    /// It includes a fingerprint of the token's ACL rules.
    pub position: Option<Position>,
    pub expires_ms: Option<u64>,
    /// The state of the stream of updates about this token.
    pub stream: Stream,
    /// The data that a server has allowed the token to read, such as one service or one key prefix.
    /// Each value is the time at which the token last asked for that data.
    pub topics: SortedMap<FeedTopic, Duration>,
}

impl Token {
    pub fn scope(&self) -> Option<Scope> {
        self.position?.scope
    }

    /// True if a server has allowed the token to read `topic`, and the token has this scope.
    pub fn reads(&self, topic: &FeedTopic, scope: Scope) -> bool {
        self.scope() == Some(scope) && self.topics.contains_key(topic)
    }

    /// True if the token has not expired at the time `wall_ms`, and is confirmed for `view`.
    pub fn is_valid_for(&self, view: &TopicView, wall_ms: u64) -> bool {
        let is_expired = self.expires_ms.is_some_and(|at_ms| wall_ms >= at_ms);
        self.is_confirmed_for(view) && !is_expired
    }

    /// False if the cached data in `view` changed after the agent stopped getting updates about
    /// this token. The token may have been revoked by then, so it must not see the newer data.
    pub fn is_confirmed_for(&self, view: &TopicView) -> bool {
        if self.stream.is_live {
            return true;
        }
        let Some(changed_at) = view.changed_at else {
            return true;
        };
        // `caller` is `None` for a token that was loaded from disk. A server last confirmed that
        // token before the restart, and thus before any change that this process has received.
        let is_from_disk = self.caller.is_none();
        !is_from_disk && changed_at <= self.stream.confirmed.at + LOSS_TIME_MAX
    }
}
