//! One view: the rows of a topic at a position of the feed, and how old they are.
//!
//! Invariant: the rows match the state at the position, and the position goes back only if the
//! servers have lost writes.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::acl::RowFilter;
use tribune_state::feed::{Batch, Position, Seal, TopicIndex, TopicRows};
use tribune_state::{Answer, Index, LogIndex, Permissions, Query};

/// The rows of a topic.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Content {
    pub rows: TopicRows,
    pub index: TopicIndex,
    pub position: Position,
    /// The index of the Raft log entry that corresponds to `position`.
    pub at: LogIndex,
    /// The index of the Raft log entry at which the rows or their index last changed.
    pub changed_at: LogIndex,
}

impl Content {
    /// Answers a query from these rows, or returns `None` if they cannot answer it.
    pub fn answer(&self, query: &Query) -> Option<Answer> {
        let TopicIndex { index, is_filtered } = self.index;
        let body = self.rows.answer(query)?;
        Some(Answer {
            index,
            index_without_wait: index,
            at: self.at,
            body,
            is_filtered,
        })
    }
}

/// The instances of a service as a keeper hands them out.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct SealedRows {
    pub seal: Seal,
    /// A server's signature of the seal.
    pub signature: Bytes,
    pub rows: TopicRows,
}

impl SealedRows {
    /// A sort key for lists of the same service. The list with the highest value is the newest.
    pub fn recency(&self) -> (Index, u64) {
        (self.seal.index, self.seal.at_ms)
    }

    /// Answers a query from the rows that `permissions` allow the caller to see.
    pub fn answer(self, query: &Query, permissions: &Permissions) -> Option<Answer> {
        let filter = RowFilter::new(permissions);
        let mut rows = Vec::from(self.rows);
        rows.retain(|row| row.is_shown(&filter));
        let index = TopicIndex {
            index: self.seal.index,
            is_filtered: filter.is_filtered(),
        };
        Content {
            rows: rows.into(),
            index,
            ..Content::default()
        }
        .answer(query)
    }
}

/// When a server last confirmed something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Confirmation {
    pub at: Duration,
    /// How stale the server's own data was at that time.
    pub age: Duration,
}

impl Confirmation {
    pub fn age(self, now: Duration) -> Duration {
        self.age.saturating_add(now.saturating_sub(self.at))
    }
}

/// How a batch has reached a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchSender {
    Stream,
    SingleRead,
}

/// The state of a stream from a server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stream {
    /// True if the driver has been told to run the stream.
    pub is_started: bool,
    /// True while a server sends each change.
    pub is_live: bool,
    /// True from when a server had no capacity for the stream until its next batch arrives.
    pub is_delayed: bool,
    pub confirmed: Confirmation,
}

impl Stream {
    /// How old the stream's data is, or `None` while the stream is live.
    pub fn age(self, now: Duration) -> Option<Duration> {
        if self.is_live {
            return None;
        }
        Some(self.confirmed.age(now))
    }

    /// True if the stream will deliver changes whenever a server is reachable.
    pub fn is_followed(self) -> bool {
        self.is_started && !self.is_delayed
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct TopicView {
    /// The view's rows, or `None` until the first snapshot arrives.
    pub content: Option<Content>,
    pub sealed: Option<SealedRows>,
    pub stream: Stream,
    /// A number that changes with the view's content, and that no other view shares.
    pub version: u64,
    /// When the view last changed, or `None` if it has not changed in this process.
    pub changed_at: Option<Duration>,
    pub used_at: Duration,
}

/// The memory that is counted for a view and its stream, in addition to its rows.
const VIEW_FIXED_BYTES: usize = 4 << 10;

impl TopicView {
    pub fn bytes(&self) -> usize {
        let rows_bytes = self
            .content
            .as_ref()
            .map_or(0, |content| content.rows.bytes());
        VIEW_FIXED_BYTES + rows_bytes
    }

    pub fn position(&self) -> Option<Position> {
        self.content.as_ref().map(|content| content.position)
    }

    /// Applies a batch, which must belong to the view's scope and leave no gap after its position.
    /// Returns true if answers from the view may have changed.
    pub fn apply(&mut self, batch: &Batch, at: LogIndex, sender: BatchSender) -> bool {
        if let Some(position) = self.position() {
            // Only the stream may move the view backwards. The answer to a single read may arrive
            // late, and the stream would not resend the changes that it undid.
            if sender == BatchSender::Stream && batch.rewinds(position) {
                self.sealed = None;
            } else if batch.end.index <= position.index {
                return false;
            }
        }
        if let Some((_, rows)) = &batch.snapshot {
            let rows = rows.clone().into();
            self.content = Some(Content {
                rows,
                position: batch.end,
                ..Content::default()
            });
        }
        let Some(content) = &mut self.content else {
            return false;
        };

        let mut has_changed = batch.snapshot.is_some();
        for change in batch
            .changes
            .iter()
            .filter(|change| !content.position.includes(change))
        {
            content.rows.apply(change);
            has_changed = true;
        }
        if let Some(index) = batch.topic_index {
            has_changed |= content.index != index;
            content.index = index;
        }
        content.position = batch.end;
        content.at = at;
        if has_changed {
            content.changed_at = at;
        }
        has_changed
    }

    /// Stores a seal if it covers exactly the current rows. Otherwise the view waits for the next
    /// one.
    pub fn seal(&mut self, seal: Seal, signature: Bytes) {
        // A lagging server may not know yet that some rows are hidden from the token, so the view
        // checks for itself that its rows are unfiltered.
        let complete = TopicIndex {
            index: seal.index,
            is_filtered: false,
        };
        if let Some(content) = &self.content
            && content.index == complete
        {
            self.sealed = Some(SealedRows {
                seal,
                signature,
                rows: content.rows.clone(),
            });
        }
    }
}
