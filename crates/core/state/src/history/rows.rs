//! The rows of the history, and its limits.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::history::{AGE_MS_DEFAULT, BYTES_DEFAULT, CHANGES_DEFAULT};
use tribune_positional::DeserializePositional;

use crate::acl::{Access, Need, Resource};
use crate::authorship::Authorship;
use crate::ids::{Index, Key};
use crate::kv::{KvRow, KvTables};

/// One key, or all keys that begin with it.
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

    pub fn has(&self, key: &[u8]) -> bool {
        if self.is_prefix {
            key.starts_with(&self.key.0)
        } else {
            key == self.key.0
        }
    }

    /// True if a key with this prefix may be one of its keys.
    pub fn overlaps(&self, prefix: &Key) -> bool {
        self.has(&prefix.0) || self.key.0.starts_with(&prefix.0)
    }

    /// The right for all of its keys.
    pub fn need(&self, access: Access) -> Need<'_> {
        let need = Resource::Key.need(access, &self.key);
        if self.is_prefix {
            need.and_below()
        } else {
            need
        }
    }

    pub(crate) fn rows<'a>(&self, kv: &'a KvTables) -> impl Iterator<Item = &'a Arc<KvRow>> {
        kv.under(&self.key).take_while(|row| self.has(row.key()))
    }
}

/// One change of the value or the flags of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Change {
    pub index: Index,
    /// The index of the key's change before it, which may have left the history; 0 if unknown.
    pub previous: Index,
    pub wall_ms: u64,
    pub by: Arc<Authorship>,
    pub before: Before,
    /// True if it came within a second of the previous one.
    pub is_quick: bool,
}

/// The memory of a change, and of a row, besides their texts.
const CHANGE_BYTES: u64 = 64;
const ROW_BYTES: u64 = 96;

impl Change {
    pub(crate) fn index_before(&self) -> Index {
        Index(self.index.0.saturating_sub(1))
    }

    pub(super) fn has_value(&self) -> bool {
        matches!(self.before, Before::Row(_))
    }

    pub(super) fn bytes(&self) -> u64 {
        let row = match &self.before {
            Before::Row(row) => ROW_BYTES + (row.key().len() + row.value().len()) as u64,
            Before::Absent | Before::Purged => 0,
        };
        CHANGE_BYTES + self.by.reason.len() as u64 + row
    }
}

/// What a change has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Before {
    Absent,
    Row(Arc<KvRow>),
    Purged,
}

impl From<Option<Arc<KvRow>>> for Before {
    fn from(row: Option<Arc<KvRow>>) -> Before {
        row.map_or(Before::Absent, Before::Row)
    }
}

/// How much history is kept. The oldest changes go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Limits {
    /// For each key; 0 keeps none.
    pub changes: u32,
    pub age_ms: u64,
    /// For all keys of the prefix.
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

/// The limits for the keys of a prefix. The longest prefix of a key counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "HistoryRule")]
pub struct Rule {
    pub prefix: Key,
    pub limits: Limits,
    /// Of each key that has changed after this index, the history has at least the last change.
    pub floor: Index,
}

/// A part of the history in a snapshot or a backup. Rules come first, then the changes of each key
/// from old to new. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum HistoryRow {
    Rule(Rule),
    /// The prefix and the floor of a rule that was removed.
    Gap(Key, Index),
    Change(Key, Change),
    /// A restore at the second index has replaced all that happened after the first.
    Restored(Index, Index),
}

impl HistoryRow {
    /// Its highest index.
    pub(crate) fn index(&self) -> Index {
        match self {
            HistoryRow::Rule(Rule { floor, .. }) | HistoryRow::Gap(_, floor) => *floor,
            HistoryRow::Restored(from, to) => *from.max(to),
            HistoryRow::Change(_, change) => change.index.max(change.previous),
        }
    }
}

/// None stands for an absent key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct KeyDiff {
    pub key: Key,
    pub before: Option<Arc<KvRow>>,
    pub after: Option<Arc<KvRow>>,
}
