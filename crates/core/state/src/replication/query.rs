//! The query with which a datacenter fetches rows from its source, and the source's answer.
//!
//! The source is the datacenter that is replicated. An epoch is a stretch of one cluster's log, and
//! each election, restore or recovery begins a new one. An `EpochIndex` identifies a write by its
//! epoch and index. An era consists of the epochs between two restores or recoveries. The low
//! 32 bits of an epoch's id name its era.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{CopyScope, EpochIndex, Era, IntentionId, Lineage, RowId, VersionedRow};
use crate::history::KeyOrPrefix;
use crate::{Key, Topic};

/// The KV prefix under which replication stores the id of the cluster from which each replicated
/// prefix comes. If the id changes, the source datacenter has been replaced by another cluster,
/// whose keys must not overwrite the local ones. Only replication with older versions of Tribune
/// needs this, because newer versions detect a replaced cluster from their version vectors.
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
    /// Asks the source datacenter only whether any row in `CopyQuery::scope` has changed since the
    /// log position `CopyQuery::after`. The reply contains no rows.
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
    /// Version vectors that summarize which writes the sender of this reply has made or replicated.
    pub lineage: Lineage,
    /// One random id for each era of the cluster that sent this reply, oldest first. The first era
    /// began when the cluster was created, and each restore or recovery begins another. The epochs
    /// that elections begin within an era are not listed.
    ///
    /// The receiver uses these ids to tell which writes originated in the sending cluster, and
    /// whether that cluster has ever been restored.
    pub epochs: Vec<u64>,
    /// Ids that identify the cluster that sent this reply, such as its cluster id or the ids of its
    /// CA roots.
    ///
    /// Older versions of Tribune stored only these ids about the cluster that they replicated from.
    /// After an upgrade, the receiver compares the stored ids with this list, to check that it is
    /// still replicating from the same cluster.
    pub origins: Vec<String>,
    /// The datacenters from which the answering datacenter itself replicates some of the requested
    /// data, directly or through others.
    pub upstream: Vec<String>,
}

impl SourceHead {
    /// True if the cluster that sent this reply has ever been restored from a backup, or recovered
    /// from the data of a single server.
    pub fn is_restored(&self) -> bool {
        self.epochs.len() > 1
    }

    /// True if `write` was made in one of the eras that the sender of this reply lists as its own.
    /// That normally means that the write originated in the sending datacenter. But a datacenter
    /// that was restored from another one's backup lists that one's eras too.
    pub fn is_own(&self, write: EpochIndex) -> bool {
        self.has_era(write.era())
    }

    /// True if `era` belongs to the cluster that sent this reply. An era is the part of one
    /// cluster's log between two restores or recoveries.
    pub fn has_era(&self, era: Era) -> bool {
        self.epochs.iter().any(|epoch| Era::of(*epoch) == era)
    }
}

/// A source datacenter's answer to a `CopyQuery`.
///
/// The reply has no rows (`is_only_position`), all rows (`is_complete`), or, if neither flag is
/// set, only some of them. The two flags are never both set. `has_news` is separate: a reply
/// without rows also says whether anything has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SourceChanges {
    pub head: SourceHead,
    /// False if none of the requested data has changed since the log position that the query gave.
    pub has_news: bool,
    /// True if the query asked only whether anything has changed, so that this reply has no rows.
    pub is_only_position: bool,
    /// True if `rows` contains all rows that the query covers, and not only the changed ones.
    pub is_complete: bool,
    pub rows: Vec<VersionedRow>,
    /// The rows that were deleted recently in the answering datacenter, each with the write that
    /// deleted it.
    ///
    /// The answering datacenter may have lost an ACL token, policy or role in a restore, while the
    /// receiver of this reply still has it. If a client then deletes that object, it is listed here
    /// all the same, so that the receiver deletes it too.
    pub deleted: Vec<(RowId, EpochIndex)>,
    /// The intentions that were recently deleted in the answering datacenter, each with the write
    /// that deleted it. Only a reply that contains all rows (`is_complete`) has this list.
    ///
    /// The rows alone cannot report every deletion. For example, the answering datacenter may have
    /// lost an intention in a restore, while the receiver still has it. If a client then deletes
    /// that intention, no row changes. The answering datacenter then sends all rows, and the
    /// receiver learns of the deletion from this list.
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
