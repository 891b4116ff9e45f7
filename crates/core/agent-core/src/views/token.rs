//! One token with the views that it may read.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::Caller;
use tribune_state::feed::{FeedTopic, Position, Scope};

use super::view::{Stream, TopicView};

/// When a connection is lost, all its streams end within this time of each other.
const LOSS_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Token {
    /// The token's secret. It is not saved, so it is `None` after a restart until a client sends
    /// it.
    pub caller: Option<Caller>,
    /// The position in the feed at which a server last reported the token's scope.
    pub position: Option<Position>,
    pub expires_ms: Option<u64>,
    pub stream: Stream,
    /// The topics that a server has let the token read, each with the time of its last use.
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

    /// False if the view has rows from a time in which the token may have lost its permissions.
    pub fn is_confirmed_for(&self, view: &TopicView) -> bool {
        if self.stream.is_live {
            return true;
        }
        let Some(changed_at) = view.changed_at else {
            return true;
        };
        // A token without a caller was restored from an earlier process, so its last confirmation
        // predates every change in this process.
        self.caller.is_some() && changed_at <= self.stream.confirmed.at + LOSS_TIME_MAX
    }
}
