//! The query with which a datacenter fetches rows from its source, and the source's answer.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{CopyScope, EpochIndex, Era, IntentionId, Lineage, RowId, VersionedRow};
use crate::history::KeyOrPrefix;
use crate::{Key, Topic};

/// The prefix of the keys that store, for each copied prefix, the id of its source cluster. These
/// keys are used while no lineage is recorded.
pub const KEY_ORIGINS: &str = "tribune/kv-replication/";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct CopyQuery {
    pub scope: CopyScope,
    /// The position of the last answer that the copy has stored.
    pub after: Option<EpochIndex>,
    pub detail: CopyDetail,
}

/// Selects which rows a `CopyQuery` returns. Variants are appended, never reordered.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum CopyDetail {
    /// Returns no rows, and only reports whether anything has changed.
    Position,
    /// Returns the rows that have changed, or all rows if the source no longer knows which have.
    Changes,
    /// Returns all rows if anything has changed.
    All,
    /// Returns only the caller's own token.
    OwnToken,
}

/// Describes the present state of a source datacenter, apart from its rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SourceHead {
    pub position: EpochIndex,
    pub lineage: Lineage,
    /// The first epoch of each era of the source. Every era but the first began with a restore or
    /// a recovery.
    pub epochs: Vec<u64>,
    /// The ids by which earlier versions of Tribune, which record no lineage, identify this source.
    pub origins: Vec<String>,
    /// The datacenters from which the source itself copies some of the rows, directly or not.
    pub upstream: Vec<String>,
}

impl SourceHead {
    pub fn is_restored(&self) -> bool {
        self.epochs.len() > 1
    }

    /// True if the source has made this write itself.
    pub fn is_own(&self, write: EpochIndex) -> bool {
        self.has_era(write.era())
    }

    /// True if the source has written in this era.
    pub fn has_era(&self, era: Era) -> bool {
        self.epochs.iter().any(|epoch| Era::of(*epoch) == era)
    }
}

/// A source datacenter's answer to a `CopyQuery`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SourceChanges {
    pub head: SourceHead,
    /// False if the copy is already up to date.
    pub has_news: bool,
    /// True if the query asked only for the source's position, and not for rows.
    pub is_only_position: bool,
    /// True if `rows` contains all of the source's rows in the scope, not only the changed ones.
    pub is_complete: bool,
    pub rows: Vec<VersionedRow>,
    /// The rows that were deleted recently. This includes rows that only a copy ever had.
    pub deleted: Vec<(RowId, EpochIndex)>,
    /// The intentions that were deleted recently. Only a complete answer lists them.
    pub deleted_intentions: Vec<(IntentionId, EpochIndex)>,
    pub purges: Vec<(KeyOrPrefix, EpochIndex)>,
    /// The prefixes for which the source has turned the history of keys off.
    pub history_off: Vec<Key>,
}

impl CopyQuery {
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
