//! The types of the KV history, which keeps the old values of keys: a change to a key, the limits
//! on how many changes are kept, and the records that snapshots store.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::history::{AGE_MS_DEFAULT, BYTES_DEFAULT, CHANGES_DEFAULT};
use tribune_positional::DeserializePositional;

use crate::acl::{Access, Need, Resource};
use crate::authorship::Authorship;
use crate::ids::{Index, Key};
use crate::kv::{KvRow, KvTables};

/// The target of a read or write: either one key, or all keys that begin with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct KeyOrPrefix {
    pub key: Key,
    pub is_prefix: bool,
}

impl KeyOrPrefix {
    pub fn prefix(key: impl Into<Key>) -> KeyOrPrefix {
        KeyOrPrefix {
            key: key.into(),
            is_prefix: true,
        }
    }

    pub fn key(key: impl Into<Key>) -> KeyOrPrefix {
        KeyOrPrefix {
            key: key.into(),
            is_prefix: false,
        }
    }

    /// If `self` is a prefix, returns true if `key` begins with it. If `self` is a single key,
    /// returns true if `key` equals it.
    pub fn has(&self, key: &[u8]) -> bool {
        if self.is_prefix {
            key.starts_with(&self.key.0)
        } else {
            key == self.key.0
        }
    }

    /// Returns true if `self` covers any key name that begins with `prefix`, whether or not that
    /// key exists.
    pub fn overlaps(&self, prefix: &Key) -> bool {
        self.has(&prefix.0) || self.key.0.starts_with(&prefix.0)
    }

    /// Returns the ACL permission needed for `access` to this key or, if `self` is a prefix, to all
    /// keys under it.
    pub fn need(&self, access: Access) -> Need<'_> {
        let need = Resource::Key.need(access, &self.key);
        if self.is_prefix {
            need.and_below()
        } else {
            need
        }
    }

    /// Iterates over the current KV rows that match `self`: either the one key, or all keys under
    /// the prefix.
    pub(crate) fn rows<'a>(&self, kv: &'a KvTables) -> impl Iterator<Item = &'a Arc<KvRow>> {
        kv.under(&self.key).take_while(|row| self.has(row.key()))
    }
}

/// One change of the value or the flags of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Change {
    pub index: Index,
    /// The index of the key's previous change, or 0 if that is unknown. If the history has no
    /// change with this index, a query for an old value can tell that the change was dropped to
    /// save space.
    pub previous: Index,
    pub wall_ms: u64,
    /// Who made the change, and why.
    pub by: Arc<Authorship>,
    pub before: PreviousState,
    /// True if this change came within a second of the key's previous change. The history keeps
    /// only the last few changes of such a burst, so that a runaway script does not push out the
    /// key's older values.
    pub is_quick: bool,
}

/// The estimated fixed size of one `Change` in memory. The key's old value and the author's
/// explanation of the change are counted separately.
const CHANGE_BYTES: u64 = 64;
/// An estimate of the memory that a row needs, apart from its key and its value.
const ROW_BYTES: u64 = 96;

impl Change {
    pub(crate) fn index_before(&self) -> Index {
        Index(self.index.0.saturating_sub(1))
    }

    /// True if this change stores the key's old value.
    pub(super) fn has_value(&self) -> bool {
        matches!(self.before, PreviousState::Row(_))
    }

    /// Estimates the memory that this change occupies.
    pub(super) fn bytes(&self) -> u64 {
        let row_bytes = match &self.before {
            PreviousState::Row(row) => ROW_BYTES + (row.key().len() + row.value().len()) as u64,
            PreviousState::Absent | PreviousState::Purged => 0,
        };
        CHANGE_BYTES + self.by.reason.len() as u64 + row_bytes
    }
}

/// The state of a key before a change: absent, a row, or a row whose value was purged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PreviousState {
    Absent,
    Row(Arc<KvRow>),
    Purged,
}

impl From<Option<Arc<KvRow>>> for PreviousState {
    fn from(row: Option<Arc<KvRow>>) -> PreviousState {
        row.map_or(PreviousState::Absent, PreviousState::Row)
    }
}

/// Limits how much history is kept. The oldest changes are dropped first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Limits {
    /// The number of changes that are kept for each key. Zero turns the history off.
    pub changes: u32,
    pub age_ms: u64,
    /// The size limit for the histories of all keys of the prefix together.
    pub bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            changes: CHANGES_DEFAULT,
            age_ms: AGE_MS_DEFAULT,
            bytes: BYTES_DEFAULT,
        }
    }
}

/// The history limits for the keys of a prefix. If several rules match a key, the one with the
/// longest prefix applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "HistoryRule")]
pub struct Rule {
    pub prefix: Key,
    pub limits: Limits,
    /// Keys that last changed at or before this index may be missing from the KV history. For any
    /// key that changed later, at least the last change is still recorded.
    pub floor: Index,
}

/// One record of the KV change history in a snapshot or a backup. The retention limits (`Rule`)
/// come first, then the changes of each key from old to new. New variants go at the end, because
/// the order is part of the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum HistoryRow {
    Rule(Rule),
    /// Says that the history of the keys under this prefix may be incomplete up to this index. The
    /// `Rule` with a prefix's retention limits normally stores that index. This record preserves
    /// the index after an operator has removed the rule.
    Gap(Key, Index),
    Change(Key, Change),
    /// `Restored(from, to)` records that a backup taken at index `from` was restored at index `to`,
    /// which discarded the changes in between.
    Restored(Index, Index),
}

impl HistoryRow {
    /// Returns the highest index that this row contains.
    pub(crate) fn index(&self) -> Index {
        match self {
            HistoryRow::Rule(Rule { floor, .. }) | HistoryRow::Gap(_, floor) => *floor,
            HistoryRow::Restored(from, to) => *from.max(to),
            HistoryRow::Change(_, change) => change.index.max(change.previous),
        }
    }
}

/// A key's row in two different states. `None` means that the key is absent in that state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct KeyDiff {
    pub key: Key,
    pub before: Option<Arc<KvRow>>,
    pub after: Option<Arc<KvRow>>,
}
