//! One token with the views that it may read.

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
    pub stream: Stream,
    /// The data that a server has allowed the token to read, such as one service or one key prefix.
    /// Each value is the time at which the token last asked for that data.
    pub topics: SortedMap<FeedTopic, Duration>,
}

impl Token {
    pub fn scope(&self) -> Option<Scope> {
        self.position?.scope
    }

    pub fn reads(&self, topic: &FeedTopic, scope: Scope) -> bool {
        self.scope() == Some(scope) && self.topics.contains_key(topic)
    }

    pub fn is_valid_for(&self, view: &TopicView, wall_ms: u64) -> bool {
        self.is_confirmed_for(view) && self.expires_ms.is_none_or(|at_ms| wall_ms < at_ms)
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
        self.caller.is_some() && changed_at <= self.stream.confirmed.at + LOSS_TIME_MAX
    }
}
