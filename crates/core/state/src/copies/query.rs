//! The query with which a datacenter fetches rows from its source, and the source's answer.
//!
//! The source is the datacenter that is replicated. An epoch is a stretch of one cluster's log, and
//! each election, restore or recovery begins a new one. An `EpochIndex` identifies a write by its
//! epoch and index. An era consists of the epochs between two restores or recoveries.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{CopyScope, EpochIndex, Era, IntentionId, Lineage, RowId, VersionedRow};
use crate::history::KeyOrPrefix;
use crate::{Key, Topic};

/// The KV prefix under which replication stores its own bookkeeping: the id of the cluster from
/// which each replicated prefix comes. This is used only for compatibility with older versions of
/// Tribune, which do not track which writes each datacenter has seen.
pub const KEY_ORIGINS: &str = "tribune/kv-replication/";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct CopyQuery {
    pub scope: CopyScope,
    /// How far the asking datacenter has replicated: `SourceHead::position` from the last reply
    /// that it has stored.
    pub after: Option<EpochIndex>,
    pub detail: CopyDetail,
}

/// Selects which rows a `CopyQuery` returns. Variants are appended, never reordered.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum CopyDetail {
    /// Returns no rows, and only reports whether anything has changed since `CopyQuery::after`.
    Position,
    /// Returns the rows that have changed since `CopyQuery::after`. Returns all rows if the
    /// answering datacenter does not remember its changes that far back.
    Changes,
    /// Returns all rows in `CopyQuery::scope` if anything has changed since `CopyQuery::after`.
    All,
    /// Returns only the caller's own token.
    OwnToken,
}

/// The metadata that a datacenter sends with each reply to a datacenter that replicates from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SourceHead {
    /// The point in the answering datacenter's log at which the reply was read.
    pub position: EpochIndex,
    /// The last index that the answering datacenter has seen in each epoch.
    pub lineage: Lineage,
    /// One id for the creation of the answering cluster, and one for each later restore or
    /// recovery. Each is the id of the stretch of the log (the epoch) that began with that event.
    pub epochs: Vec<u64>,
    /// The ids by which replication in older versions of Tribune recognizes the answering cluster,
    /// such as its cluster id or the ids of its CA roots.
    pub origins: Vec<String>,
    /// The datacenters from which the answering datacenter itself replicates some of the requested
    /// data, directly or through others.
    pub upstream: Vec<String>,
}

impl SourceHead {
    /// True if the answering cluster has ever been restored or recovered.
    pub fn is_restored(&self) -> bool {
        self.epochs.len() > 1
    }

    /// True if the answering datacenter has made `write` itself, and has not just replicated it.
    pub fn is_own(&self, write: EpochIndex) -> bool {
        self.has_era(write.era())
    }

    /// True if `era`, a period between two restores or recoveries of a cluster, is part of the
    /// answering datacenter's own history.
    pub fn has_era(&self, era: Era) -> bool {
        self.epochs.iter().any(|epoch| Era::of(*epoch) == era)
    }
}

/// A source datacenter's answer to a `CopyQuery`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SourceChanges {
    pub head: SourceHead,
    /// False if the asking datacenter has already replicated everything.
    pub has_news: bool,
    /// True if the query asked only whether anything has changed, so that this reply has no rows.
    pub is_only_position: bool,
    /// True if `rows` contains all rows that the query covers, and not only the changed ones.
    pub is_complete: bool,
    pub rows: Vec<VersionedRow>,
    /// The rows that were deleted recently. The answering datacenter also lists a deleted row that
    /// it never had, because a datacenter that replicates from it may have that row.
    pub deleted: Vec<(RowId, EpochIndex)>,
    /// The intentions that were deleted recently. The list is empty unless `is_complete` is true.
    pub deleted_intentions: Vec<(IntentionId, EpochIndex)>,
    /// The keys and prefixes whose old values were recently purged, each with the purging write.
    pub purges: Vec<(KeyOrPrefix, EpochIndex)>,
    /// The KV prefixes for which the answering datacenter is set not to keep old values of keys.
    pub history_off: Vec<Key>,
}

impl CopyQuery {
    /// Returns the data whose changes wake this query while it blocks.
    pub(crate) fn topics(&self) -> Vec<Topic> {
        match &self.scope {
            CopyScope::Keys(prefix) => {
                vec![
                    Topic::KvPrefix(prefix.clone()),
                    Topic::FeedJournal,
                    Topic::Copies,
                ]
            }
            _ => vec![Topic::Copies],
        }
    }
}
