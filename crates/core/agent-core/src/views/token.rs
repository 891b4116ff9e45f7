//! One token with the views that it may read.

use std::time::Duration;

use tribune_sorted::SortedMap;
use tribune_state::Caller;
use tribune_state::feed::{FeedTopic, Position, Scope};

use super::view::{Stream, TopicView};

/// The streams of one connection end within this time of each other.
const LOSS_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Token {
    /// None after a restart, until a program sends it again.
    pub caller: Option<Caller>,
    /// Where a server last said its scope.
    pub position: Option<Position>,
    pub expires_ms: Option<u64>,
    pub stream: Stream,
    /// Those that a server has let it read, with their last use.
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
        let Stream {
            is_live, confirmed, ..
        } = self.stream;
        // A token of an earlier process has no caller.
        let is_before = |at| self.caller.is_some() && at <= confirmed.at + LOSS_TIME_MAX;
        is_live || view.changed_at.is_none_or(is_before)
    }
}
