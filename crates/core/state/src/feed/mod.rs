//! The feed sends a subscriber all rows of a *topic* once, and then only the rows that change, in
//! order. A blocking query, in contrast, sends everything again each time.
//!
//! A subscriber sends a `FeedQuery` with the [`Position`] that it has reached, and the query blocks
//! until there is a `Batch` of changes. Applying the batches to [`TopicRows`] reproduces the rows
//! on the server. Every server keeps the same recent changes, so a position is valid on all of
//! them. A position also has an *epoch*, which changes if the cluster may have lost writes, and a
//! *scope*, which identifies the cluster and the permissions with which the rows were read.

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
use crate::ids::{Index, Key, NodeName, ServiceName};
use crate::kv::{KvQuery, KvRow};
use crate::mesh_ca::PublicCaRoot;
use crate::query::Query;

/// A subscriber's request for the row changes that it has not received yet.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct FeedQuery {
    /// The data to subscribe to, such as a service or a key prefix. If this is empty, the
    /// subscriber learns only of changes to its ACL permissions.
    pub topics: Vec<FeedTopic>,
    /// How far the subscriber has already received changes, or `None` to ask for all current rows.
    pub after: Option<Position>,
    /// True if the subscriber is a client agent's cache, which follows a single topic. "View" means
    /// that cache here, not the server's `View`. The cache's batches include the index to report to
    /// blocking queries ([`TopicIndex`]), and omit the previous contents of an updated row.
    pub is_for_view: bool,
}

/// Selects the rows whose changes a subscriber receives. Names of nodes and services are in lower
/// case. Variants are appended, never reordered.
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
    /// Returns the data that a client agent must subscribe to in order to answer `query` from its
    /// cache. Returns `None` if no subscription provides both the rows and the `X-Consul-Index`
    /// that a server would return.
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

    /// Returns a query whose result contains all rows that `self` subscribes to. The result can
    /// contain other rows too, which `has` sorts out: the checks of one service are picked from all
    /// checks.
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

    /// True if `row` belongs to this topic.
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

/// A piece of data whose changes a subscriber can receive, such as a KV key or a service instance.
/// Variants are appended, never reordered, because the encoding numbers them.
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
    /// True if the ACL token behind `filter` may read this row.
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

/// The reply to a subscriber's request for row changes. The changes of one index are never split
/// between two replies.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Batch {
    /// The position from which the subscriber continues with its next request.
    pub end: Position,
    /// When the subscriber's ACL token expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// If the subscriber must start over, this holds the reason and all current rows that it
    /// subscribes to. They replace the rows that it has stored.
    pub snapshot: Option<(ResetCause, Vec<Row>)>,
    pub changes: Vec<Change>,
    /// The `X-Consul-Index` that a blocking query for the subscribed data would report. This field
    /// is set only if the subscriber is an agent's cache (`FeedQuery::is_for_view`), and the index
    /// may have changed since that cache's last request.
    pub topic_index: Option<TopicIndex>,
}

impl Batch {
    /// True if this batch carries no data, and only tells the subscriber where to continue.
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.changes.is_empty() && self.topic_index.is_none()
    }

    /// Returns every row in this batch: the rows of the snapshot, if there is one, and the old and
    /// new row of each change.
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

    /// A subscriber normally ignores a snapshot whose index is lower than that of its own
    /// `position`. Returns true if it must accept this batch's snapshot anyway, because its rows
    /// may come from another cluster or include writes that the cluster has lost.
    pub fn rewinds(&self, position: Position) -> bool {
        match self.snapshot {
            // The subscriber's rows may be from another cluster, whose indexes are unrelated. So it
            // must accept the snapshot, even one with a lower index.
            Some((ResetCause::UnknownPosition, _)) => true,
            // An election, restore or recovery may have lost writes that the subscriber has seen.
            Some(_) => self.end.epoch != position.epoch,
            None => false,
        }
    }

    /// True if the subscriber has asked for changes after an index that the server has not reached.
    /// Either the server lags or the cluster has lost writes, and only the leader can tell which.
    ///
    /// The batch has no flag for this. The server signals it with an empty batch that ends at the
    /// subscriber's own position, and a blocking-query index (`answer_index`) just above that end.
    pub fn is_reader_ahead(&self, answer_index: Index) -> bool {
        self.snapshot.is_none() && answer_index > self.end.index
    }

    /// Decides whether this batch, which was fetched for a subscriber at the position `start`, can
    /// also be sent to a second subscriber at `position` without skipping or repeating a change.
    pub fn fit(&self, start: Position, position: Position) -> BatchReuse {
        // The batch was fetched for exactly this position, so it needs no further checks. But it
        // must move the subscriber forward, or the subscriber would be sent it over and over.
        let was_fetched_for_position = start == position;
        let moves_forward = start != self.end;
        if was_fetched_for_position && moves_forward {
            BatchReuse::Next
        } else if self.is_already_received_at(position) {
            BatchReuse::Known
        } else if self.is_compatible_with(position) && self.follows_directly(start, position) {
            BatchReuse::Next
        } else {
            BatchReuse::Gap
        }
    }

    /// True if a subscriber at `position` has already got as far as the end of this batch. Indexes
    /// of different clusters are unrelated, so both must be from the same cluster.
    fn is_already_received_at(&self, position: Position) -> bool {
        let cluster = |position: Position| position.scope.map(|scope| scope.cluster);
        // One write can change many rows at the same index. `whole_index` is the last index of
        // which the subscriber has received all changes.
        self.end.index <= position.whole_index() && cluster(self.end) == cluster(position)
    }

    /// True if the changes in this batch can be applied on top of the rows of a subscriber at
    /// `position`, provided that the indexes line up. The batch must not be a snapshot. It must
    /// come from the same cluster and the same ACL permissions as those rows, with no election,
    /// restore or recovery in between.
    fn is_compatible_with(&self, position: Position) -> bool {
        self.end.scope == position.scope
            && self.end.epoch == position.epoch
            && self.snapshot.is_none()
    }

    /// True if this batch, which holds the changes after `start`, neither skips nor repeats a
    /// change for a subscriber at `position`.
    fn follows_directly(&self, start: Position, position: Position) -> bool {
        let skips_changes = start.index > position.whole_index();
        let repeats_changes = self
            .changes
            .first()
            .is_some_and(|first| position.includes(first));
        !skips_changes && !repeats_changes
    }
}

/// Says whether a batch of row changes that was fetched for one subscriber can be reused for
/// another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchReuse {
    /// The subscriber has already received every change in the batch, and can ignore the batch.
    Known,
    /// The batch directly follows the last change that the subscriber has received, so the
    /// subscriber can apply it.
    Next,
    /// The batch that was fetched for another subscriber is unusable, so this subscriber must fetch
    /// its own. For example, the batch may skip changes, or may have been read from another cluster
    /// or with other ACL permissions.
    Gap,
}

/// Why a subscriber is sent all current rows instead of only the changes. Variants are appended,
/// never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum ResetCause {
    /// This is the subscriber's first request, so it has named no index to continue from.
    Start,
    /// The subscriber's position is from this cluster, but cannot be continued. Either the server
    /// does not remember changes that far back, or the cluster has lost writes that the subscriber
    /// has seen, for example in a restore.
    TooOld,
    /// The subscriber must get all current rows again, because its ACL permissions have changed
    /// since its last request.
    Permissions,
    /// The subscriber got its last index from another cluster, or that index is ahead of the
    /// leader's.
    UnknownPosition,
}

/// The metadata that a client agent needs to answer blocking queries from its cached rows. It is
/// what a server would report for the same query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct TopicIndex {
    pub index: Index,
    /// True if rows were left out of the query's result because the ACL token may not read them.
    pub is_filtered: bool,
}
