//! The feed: what changed, row by row and in order. A blocking query says that something changed
//! and sends everything again. A reader of the feed gets all rows once, and then only differences.
//!
//! Every server keeps the same recent changes (`journal`), so a [`Position`] means the same on all
//! of them. A read of the feed is a query like any other (`read`), and waits like one. A reader
//! that applies its batches to [`TopicRows`] has the rows of the state at their index.

mod journal;
mod position;
mod read;
mod rows;
mod seal;

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

pub use self::journal::JOURNAL_BYTES_MAX;
pub(crate) use self::journal::{FeedJournal, mesh_changes};
pub use self::position::{EncodedPosition, EncodedScope, Position, Scope};
pub(crate) use self::read::{answer, topics};
pub use self::rows::TopicRows;
pub use self::seal::Seal;
use crate::acl::{Resource, RowFilter};
use crate::catalog::{Catalog, CatalogQuery, CheckRow, Instance, NodeRow, STATE_ANY};
use crate::codec::encoded_bytes;
use crate::config_entry::{EntryQuery, EntryRow};
use crate::connect::PublicCaRoot;
use crate::ids::{Index, Key, NodeName, ServiceName};
use crate::kv::{KvQuery, KvRow};
use crate::query::Query;

/// One read of the feed.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct FeedQuery {
    /// The topics to follow. With no topics, the reader learns only of changes to its permissions.
    pub topics: Vec<FeedTopic>,
    /// The position at which the reader stopped, or `None` to ask for a snapshot.
    pub after: Option<Position>,
    /// True if the reader is an agent's local view, which follows one topic. Such a reader also
    /// gets the [`TopicIndex`], and gets the old row of a change only if the change removes it.
    pub is_for_view: bool,
}

/// Which rows a reader follows. Names of nodes and services are in lower case. Variants are
/// appended.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum FeedTopic {
    /// The instances of one service, with their nodes and checks.
    Service(ServiceName),
    /// The instances of all services.
    Services,
    Nodes,
    Key(Key),
    /// The keys that begin with this prefix.
    Prefix(Key),
    Checks,
    NodeChecks(NodeName),
    ServiceChecks(ServiceName),
    /// The configuration entries of one kind, or of all kinds if the string is empty.
    Entries(String),
    CaRoots,
}

impl FeedTopic {
    /// Returns the topic whose rows suffice to answer `query`, and whose index is the query's.
    pub fn of(query: &Query) -> Option<FeedTopic> {
        match query {
            Query::Kv(KvQuery::Get(key)) => Some(FeedTopic::Key(key.clone())),
            Query::Kv(KvQuery::List(prefix) | KvQuery::Keys { prefix, .. }) => {
                Some(FeedTopic::Prefix(prefix.clone()))
            }
            Query::Catalog(CatalogQuery {
                what, near: None, ..
            }) => match what {
                Catalog::Service(read) | Catalog::ServiceStatus(read) if !read.connect => {
                    Some(FeedTopic::Service(read.service.folded()))
                }
                Catalog::Nodes => Some(FeedTopic::Nodes),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns a query whose answer contains all rows of this topic.
    pub fn query(&self) -> Query {
        match self {
            FeedTopic::Service(name) => Query::Catalog(CatalogQuery::service(name.clone())),
            FeedTopic::Services => Catalog::Dump.into(),
            FeedTopic::Entries(kind) => Query::Entries(EntryQuery::List(kind.clone()).into()),
            FeedTopic::CaRoots => Query::Trust,
            FeedTopic::Nodes => Catalog::Nodes.into(),
            FeedTopic::Key(key) => Query::Kv(KvQuery::Get(key.clone())),
            FeedTopic::Prefix(prefix) => Query::Kv(KvQuery::List(prefix.clone())),
            FeedTopic::NodeChecks(node) => Catalog::NodeChecks(node.clone()).into(),
            FeedTopic::Checks | FeedTopic::ServiceChecks(_) => {
                Catalog::State(STATE_ANY.to_owned()).into()
            }
        }
    }

    pub fn has_keys(&self) -> bool {
        matches!(self, FeedTopic::Key(_) | FeedTopic::Prefix(_))
    }

    fn has(&self, row: &Row) -> bool {
        match (self, row) {
            (FeedTopic::Service(name), Row::Instance(row)) => row.service.service.folded() == *name,
            (FeedTopic::Key(key), Row::Key(row)) => row.key() == key.as_bytes(),
            (FeedTopic::Prefix(prefix), Row::Key(row)) => row.key().starts_with(prefix.as_bytes()),
            (FeedTopic::NodeChecks(node), Row::Check(row)) => row.node.folded() == *node,
            (FeedTopic::ServiceChecks(name), Row::Check(row)) => row.service_name.folded() == *name,
            (FeedTopic::Entries(kind), Row::Entry(row)) => row.is_listed_in(kind),
            (FeedTopic::CaRoots, Row::CaRoot(_))
            | (FeedTopic::Services, Row::Instance(_))
            | (FeedTopic::Nodes, Row::Node(_))
            | (FeedTopic::Checks, Row::Check(_)) => true,
            _ => false,
        }
    }
}

/// One row that the feed delivers. Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum Row {
    Key(Arc<KvRow>),
    Instance(Arc<Instance>),
    Node(Arc<NodeRow>),
    Check(Arc<CheckRow>),
    Entry(Arc<EntryRow>),
    CaRoot(Arc<PublicCaRoot>),
}

/// An estimate of the memory that a row needs in addition to its variable-length content.
const ROW_FIXED_BYTES: usize = 128;

impl Row {
    pub fn is_shown(&self, filter: &RowFilter<'_>) -> bool {
        match self {
            Row::Key(row) => filter.shows(Resource::Key, row.key()),
            Row::Instance(row) => filter.shows_instance(&row.service),
            Row::Node(row) => filter.shows(Resource::Node, &row.node),
            Row::Check(row) => filter.shows_check(row),
            Row::Entry(row) => row.is_shown(filter),
            Row::CaRoot(_) => true,
        }
    }

    /// Estimates the memory that this row needs, as if it shared nothing with other rows.
    pub fn bytes(&self) -> usize {
        let content_bytes = match self {
            Row::Key(row) => row.key().len() + row.value().len(),
            row => encoded_bytes(row),
        };
        ROW_FIXED_BYTES + content_bytes
    }
}

/// One change of a row. At least one of `before` and `after` is present.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct Change {
    pub index: Index,
    /// The sequence number of this change among all changes with the same index.
    pub place: u32,
    pub before: Option<Row>,
    pub after: Option<Row>,
}

/// The answer to a read of the feed. The changes of one index are never split between batches.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Batch {
    /// The position from which the reader continues with its next read.
    pub end: Position,
    /// When the token of the reader expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// All rows as of `end`, which replace the reader's rows, and the reason for sending them.
    pub snapshot: Option<(ResetCause, Vec<Row>)>,
    pub changes: Vec<Change>,
    /// The index of the topic. Only a local view gets it, and only if it may have changed.
    pub topic_index: Option<TopicIndex>,
}

impl Batch {
    /// True if the batch contains nothing, and only moves the reader's position forward.
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.changes.is_empty() && self.topic_index.is_none()
    }

    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        let changed = self
            .changes
            .iter()
            .flat_map(|change| [&change.before, &change.after]);
        self.snapshot
            .iter()
            .flat_map(|(_, rows)| rows)
            .chain(changed.flatten())
    }

    /// True if the reader at this position must take the snapshot even if the snapshot has a lower
    /// index, because the servers may have lost the writes that the reader has seen.
    pub fn rewinds(&self, reader: Position) -> bool {
        match self.snapshot {
            Some((ResetCause::UnknownPosition, _)) => true,
            Some(_) => self.end.epoch != reader.epoch,
            None => false,
        }
    }

    /// True if the reader was ahead of the server, which has only returned its position. Either the
    /// server lags or the cluster has lost writes, and only the leader can tell which.
    pub fn is_reader_ahead(&self, answer_index: Index) -> bool {
        self.snapshot.is_none() && answer_index > self.end.index
    }

    /// Decides whether a reader at the position `reader` can use this batch, which was read from
    /// the position `from`.
    pub fn fit(&self, from: Position, reader: Position) -> BatchReuse {
        let reader_has_first_change = self
            .changes
            .first()
            .is_some_and(|first| reader.includes(first));
        let is_incompatible = self.end.scope != reader.scope
            || self.end.epoch != reader.epoch
            || self.snapshot.is_some();
        let cluster = |position: Position| position.scope.map(|scope| scope.cluster);
        if from == reader && from != self.end {
            BatchReuse::Next
        } else if self.end.index <= reader.whole_index() && cluster(self.end) == cluster(reader) {
            BatchReuse::Known
        } else if is_incompatible || from.index > reader.whole_index() || reader_has_first_change {
            BatchReuse::Gap
        } else {
            BatchReuse::Next
        }
    }
}

/// Says whether a batch that was read for one reader is of use to another reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchReuse {
    /// The reader already has all changes in the batch.
    Known,
    /// The batch continues where the reader has stopped, so the reader can apply it.
    Next,
    /// The batch does not fit the reader's position, so the reader needs a read of its own.
    Gap,
}

/// Why a reader gets a snapshot. Variants are appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ResetCause {
    /// The reader has not given a position.
    Start,
    /// The journal does not reach back to the reader's position, or the cluster has lost the state
    /// at that position.
    TooOld,
    /// The reader's permissions have changed.
    Permissions,
    /// The reader's position is in another cluster, or is ahead of the leader.
    UnknownPosition,
}

/// The metadata of the answer that a query of a topic would get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct TopicIndex {
    pub index: Index,
    /// True if access control left rows out.
    pub is_filtered: bool,
}
