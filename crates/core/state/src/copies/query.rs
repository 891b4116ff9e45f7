//! What a copy asks its source, and the answer.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{CopyScope, EpochIndex, Era, IntentionId, Lineage, RowId, VersionedRow};
use crate::history::KeyOrPrefix;
use crate::{Key, Topic};

/// Without lineage, the keys below this prefix hold the id of the cluster that each copy is from.
pub const KEY_ORIGINS: &str = "tribune/kv-replication/";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct CopyQuery {
    pub scope: CopyScope,
    /// The position of the last answer that the copy has stored.
    pub after: Option<EpochIndex>,
    pub detail: CopyDetail,
}

/// Variants are appended, never reordered.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum CopyDetail {
    /// No rows: only whether there are news.
    Position,
    Changes,
    /// All rows, if there are any news.
    All,
    /// The token of the caller.
    OwnToken,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SourceHead {
    pub position: EpochIndex,
    pub lineage: Lineage,
    /// The first epoch of each of its eras. Each later era began with a restore or a recovery.
    pub epochs: Vec<u64>,
    /// What identified this source to earlier versions.
    pub origins: Vec<String>,
    /// The datacenters from which it copies some of these rows, directly or not.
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct SourceChanges {
    pub head: SourceHead,
    /// False if the copy is current.
    pub has_news: bool,
    /// True if the rows were not asked for.
    pub is_only_position: bool,
    /// True if the source has no other rows than these.
    pub is_complete: bool,
    pub rows: Vec<VersionedRow>,
    /// Recent deletions, also of rows that only a copy had.
    pub deleted: Vec<(RowId, EpochIndex)>,
    /// Only with all rows.
    pub deleted_intentions: Vec<(IntentionId, EpochIndex)>,
    pub purges: Vec<(KeyOrPrefix, EpochIndex)>,
    /// The prefixes without a history.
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
