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
use tribune_state::{Answer, Index, LogIndex, Query, Rights};

/// The rows of a topic.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Content {
    pub rows: TopicRows,
    pub index: TopicIndex,
    pub position: Position,
    /// The entry of the log at that position.
    pub at: LogIndex,
    /// The same when the rows or their index last changed.
    pub changed_at: LogIndex,
}

impl Content {
    /// None if these rows cannot answer the query.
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
    /// That of a server, for the seal.
    pub signature: Bytes,
    pub rows: TopicRows,
}

impl SealedRows {
    /// Of two lists of a service, the one with the higher value counts.
    pub fn recency(&self) -> (Index, u64) {
        (self.seal.index, self.seal.at_ms)
    }

    /// The answer from the rows that these permissions show.
    pub fn answer(self, query: &Query, rights: &Rights) -> Option<Answer> {
        let filter = RowFilter::new(rights);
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
    /// How old the data of that server was then.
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
    /// True if the driver runs it.
    pub is_started: bool,
    /// True while a server sends each change.
    pub is_live: bool,
    /// True after a server had no room for it, until one has.
    pub is_delayed: bool,
    pub confirmed: Confirmation,
}

impl Stream {
    /// None while it is live.
    pub fn age(self, now: Duration) -> Option<Duration> {
        (!self.is_live).then(|| self.confirmed.age(now))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct TopicView {
    /// None before the first snapshot.
    pub content: Option<Content>,
    pub sealed: Option<SealedRows>,
    pub stream: Stream,
    /// Differs for each content of each view.
    pub version: u64,
    /// None if it is as an earlier process has saved it.
    pub changed_at: Option<Duration>,
    pub used_at: Duration,
}

/// The memory of a view and its stream besides its rows.
const VIEW_FIXED_BYTES: usize = 4 << 10;

impl TopicView {
    pub fn bytes(&self) -> usize {
        VIEW_FIXED_BYTES
            + self
                .content
                .as_ref()
                .map_or(0, |content| content.rows.bytes())
    }

    pub fn position(&self) -> Option<Position> {
        self.content.as_ref().map(|content| content.position)
    }

    /// Applies a batch of its scope that leaves no gap. True if answers change.
    pub fn apply(&mut self, batch: &Batch, at: LogIndex, sender: BatchSender) -> bool {
        if let Some(position) = self.position() {
            // The answer to a single read may be late, and the stream would not fill the gap.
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
            has_changed |= std::mem::replace(&mut content.index, index) != index;
        }
        content.position = batch.end;
        content.at = at;
        if has_changed {
            content.changed_at = at;
        }
        has_changed
    }

    /// Keeps a seal if it is for the present rows. Otherwise the next one will be.
    pub fn seal(&mut self, seal: Seal, signature: Bytes) {
        // A server that lags may not know yet that some rows are hidden from the token.
        let complete = TopicIndex {
            index: seal.index,
            is_filtered: false,
        };
        if let Some(content) = self.content.as_ref().filter(|it| it.index == complete) {
            self.sealed = Some(SealedRows {
                seal,
                signature,
                rows: content.rows.clone(),
            });
        }
    }
}
