//! One view in a client agent's cache: a local copy of a topic, which is the data behind a query,
//! such as the instances of one service.
//!
//! A server first sends a snapshot of the topic's rows, and then batches of changes. These come
//! from the feed, the ordered stream of all changes, and the view remembers its position in it.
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

/// A client agent's local copy of the data behind a query, such as the instances of one service.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Content {
    pub rows: TopicRows,
    /// The blocking-query index to return with `rows`, and whether ACLs have filtered out any rows.
    pub index: TopicIndex,
    /// How far into the stream of changes `rows` have been updated. A new stream resumes here.
    pub position: Position,
    /// The index of the Raft log entry up to which the cached `rows` include all changes.
    ///
    /// Do not compare it with the indexes in `self.index` and `self.position`. Those are the
    /// numbers that API clients see. They include an offset, which keeps them from going backwards
    /// when a backup is restored.
    pub at: LogIndex,
    /// The position in the Raft log at which this struct's `rows` or `index` field last changed.
    pub changed_at: LogIndex,
}

impl Content {
    /// Answers a query from these rows, or returns `None` if they cannot answer it.
    pub fn answer(&self, query: &Query) -> Option<Answer> {
        let TopicIndex { index, is_filtered } = self.index;
        let body = self.rows.answer(query)?;
        Some(Answer {
            index,
            // Servers report a lower index to non-blocking queries of a few kinds, for
            // compatibility with Consul. The agent's cache does not make that distinction, and
            // reports the same index to blocking and non-blocking queries.
            index_without_wait: index,
            at: self.at,
            body,
            is_filtered,
        })
    }
}

/// All instances of a service, signed by a server. A client agent stores them so that it can hand
/// them to other agents while no server is reachable.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct SealedRows {
    /// The data that a server has signed, so that other agents can verify `rows`. It holds a hash
    /// of the rows, their blocking-query index, and a time at which they were known to be current.
    pub seal: Seal,
    /// A server's signature over `seal`, which contains a hash of `rows`. It lets other agents
    /// verify that `rows` came from a server.
    pub signature: Bytes,
    pub rows: TopicRows,
}

impl SealedRows {
    /// Returns a sort key for choosing the most recent of several lists of the same service's
    /// instances. The newest list has the highest key.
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
        // `Content::at` would hold the Raft log position at which these instances were read. We
        // know only their blocking-query index (`index`), which is a different number, so `at`
        // keeps its default.
        let content = Content {
            rows: rows.into(),
            index,
            ..Content::default()
        };
        content.answer(query)
    }
}

/// The moment at which a server last confirmed that data in the agent's cache was current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Confirmation {
    /// When a server confirmed that the cached data was up to date, measured from the agent's
    /// start.
    pub at: Duration,
    /// The server that reported the cached data as up to date may itself have lagged behind the
    /// Raft leader by this much. So the data may already have been this stale at the time `at`.
    pub age: Duration,
}

impl Confirmation {
    /// How stale the data may be at `now`.
    pub fn age(self, now: Duration) -> Duration {
        self.age.saturating_add(now.saturating_sub(self.at))
    }
}

/// How a batch of changes reached the agent: on a long-lived stream from a server, or as the
/// response to a single request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchSender {
    Stream,
    SingleRead,
}

/// The state of a stream on which a server sends the agent updates to cached data, or to a token's
/// permissions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stream {
    /// True if the agent's networking code has been told to open this stream and keep it open.
    pub is_started: bool,
    /// True while the stream is connected, so that the server sends the agent every update.
    pub is_live: bool,
    /// True if a server was too busy to accept the agent's subscription to these updates. Blocking
    /// queries then go to a server, instead of waiting on cached data that would not change. The
    /// flag is cleared when the next update arrives.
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

    /// Returns true if updates can be expected on this stream. The agent must want them, and no
    /// server may have refused the stream as too busy since the last update arrived. A stream that
    /// is merely disconnected still counts.
    pub fn is_followed(self) -> bool {
        self.is_started && !self.is_delayed
    }
}

/// One entry in a client agent's cache, such as the instances of a service, with the state of the
/// stream that updates it.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicView {
    /// The cached data, or `None` until a server has sent the first full snapshot of it.
    pub content: Option<Content>,
    /// If this entry caches a service, the newest list of its instances that a server has signed.
    /// The signature lets other agents trust the list when they fetch it from this agent during an
    /// outage.
    pub sealed: Option<SealedRows>,
    pub stream: Stream,
    /// A number that changes whenever the cached data does. No two `TopicView`s with data have the
    /// same number.
    pub version: u64,
    /// The time at which the cached data last changed, or `None` if it has not changed since the
    /// agent started. `Content::changed_at` is the Raft log index of the last change.
    pub changed_at: Option<Duration>,
    /// When this cache entry was last used. Entries that stay unused are evicted.
    pub used_at: Duration,
}

/// The fixed overhead that each `TopicView` adds to the cache's memory use, on top of the size of
/// its data.
const VIEW_FIXED_BYTES: usize = 4 << 10;

impl TopicView {
    /// Estimates the memory that this view uses.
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

    /// Applies a batch of changes from a server to the cached data. Returns true if the results of
    /// queries may have changed. The caller must then set `self.changed_at`, and assign a new
    /// `version` from the counter that all cache entries share.
    ///
    /// The caller must make sure that the batch comes from the same cluster as the cached data, and
    /// was read with the same permissions. It must also make sure that no change is missing between
    /// the two.
    pub fn apply(&mut self, batch: &Batch, log_index: LogIndex, sender: BatchSender) -> bool {
        if let Some(position) = self.position() {
            // A rewind is a batch with a snapshot that replaces the cached rows even if it is older
            // than they are. Accept a rewind only from the stream. A response to a one-off request
            // may simply be late, and would undo newer changes that the server never sends again.
            let is_rewind = sender == BatchSender::Stream && batch.rewinds(position);
            if is_rewind {
                // The servers may have lost writes, for example in a restore. `sealed`, a list of
                // the service's instances that a server signed earlier, may still reflect those
                // writes, so discard it.
                self.sealed = None;
            } else if batch.end.index <= position.index {
                return false;
            }
        }
        if let Some((_cause, rows)) = &batch.snapshot {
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
        for change in &batch.changes {
            let is_already_applied = content.position.includes(change);
            if !is_already_applied {
                content.rows.apply(change);
                has_changed = true;
            }
        }
        if let Some(index) = batch.topic_index {
            has_changed |= content.index != index;
            content.index = index;
        }
        content.position = batch.end;
        content.at = log_index;
        if has_changed {
            content.changed_at = log_index;
        }
        has_changed
    }

    /// Stores a server's signed hash of all instances of a service (`seal` and `signature`),
    /// together with the cached instances. During an outage, the agent hands the instances to other
    /// agents, which verify them against the hash.
    ///
    /// Does nothing if the cached instances would fail that verification, because they are from
    /// another index or because ACLs have hidden some of them.
    pub fn seal(&mut self, seal: Seal, signature: Bytes) {
        let unfiltered_index = TopicIndex {
            index: seal.index,
            is_filtered: false,
        };
        if let Some(content) = &self.content
            && content.index == unfiltered_index
        {
            self.sealed = Some(SealedRows {
                seal,
                signature,
                rows: content.rows.clone(),
            });
        }
    }
}
