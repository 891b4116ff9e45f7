//! The types that describe the data that one datacenter replicates (copies) from another.
//!
//! A row is one ACL object, configuration entry or key. `CopiedRow` holds a row of any of these
//! three kinds, `RowId` identifies it, and `RowFamily` names its kind. A `CopyScope` selects the
//! rows that are replicated together, such as the keys under one prefix.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::RowVersion;
use crate::acl::{AclKind, AclRow};
use crate::config_entry::{EntryKey, EntryRow};
use crate::kv::KvRow;
use crate::{Index, Key};

/// A kind of data that datacenters replicate: ACL objects, configuration entries or keys. A restore
/// may replace only some kinds, so each has its own history of writes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum RowFamily {
    Access,
    Entries,
    Keys,
}

impl RowFamily {
    pub const ALL: [RowFamily; 3] = [RowFamily::Access, RowFamily::Entries, RowFamily::Keys];

    /// Returns the `CopyScope` that selects all data of this kind for replication, such as all
    /// keys.
    pub fn scope(self) -> CopyScope {
        match self {
            RowFamily::Access => CopyScope::Access,
            RowFamily::Entries => CopyScope::Entries,
            RowFamily::Keys => CopyScope::Keys(Key::default()),
        }
    }
}

/// A set of rows that one datacenter can replicate from another. Variants are appended, never
/// reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum CopyScope {
    /// The ACL data that a secondary datacenter replicates while token replication is on: policies,
    /// roles and global tokens.
    Access,
    /// ACL policies and roles, but no tokens. A datacenter replicates this set instead of
    /// `CopyScope::Access` while token replication is off.
    ///
    /// This variant must be declared after `Access`. To find the smaller of two overlapping sets,
    /// `shared_with` picks the one that sorts last.
    Policies,
    /// The configuration entries of the mesh.
    Entries,
    /// The keys with this prefix.
    Keys(Key),
}

impl CopyScope {
    pub fn family(&self) -> RowFamily {
        match self {
            CopyScope::Access | CopyScope::Policies => RowFamily::Access,
            CopyScope::Entries => RowFamily::Entries,
            CopyScope::Keys(_) => RowFamily::Keys,
        }
    }

    /// True if the row with this id belongs to this set.
    pub fn has(&self, id: &RowId) -> bool {
        match (self, id) {
            (CopyScope::Policies, RowId::Acl(kind, _)) => *kind != AclKind::Token,
            (CopyScope::Keys(prefix), RowId::Key(key)) => key.0.starts_with(&prefix.0),
            _ => self.family() == id.family(),
        }
    }

    /// Returns the set of rows that both `self` and `other` select, or `None` if they do not
    /// overlap.
    pub fn shared_with(&self, other: &CopyScope) -> Option<CopyScope> {
        let overlaps = match (self, other) {
            (CopyScope::Keys(prefix), CopyScope::Keys(other_prefix)) => {
                prefix.0.starts_with(&other_prefix.0) || other_prefix.0.starts_with(&prefix.0)
            }
            _ => self.family() == other.family(),
        };
        if !overlaps {
            return None;
        }
        // Of two overlapping scopes, one contains the other, and the narrower one sorts last. For
        // example, the prefix `a/b/` sorts after `a/`, and `Policies` after `Access`.
        Some(self.max(other).clone())
    }
}

/// Identifies one row that can be replicated between datacenters. Variants are appended, never
/// reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum RowId {
    /// An ACL row, identified by its kind and its id in lower case.
    Acl(AclKind, String),
    Entry(EntryKey),
    Key(Key),
}

impl RowId {
    pub fn acl(kind: AclKind, id: &str) -> RowId {
        RowId::Acl(kind, id.to_lowercase())
    }

    pub fn family(&self) -> RowFamily {
        match self {
            RowId::Acl(..) => RowFamily::Access,
            RowId::Entry(_) => RowFamily::Entries,
            RowId::Key(_) => RowFamily::Keys,
        }
    }
}

impl fmt::Display for RowId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RowId::Acl(kind, id) => write!(out, "{} {id}", kind.noun()),
            RowId::Entry(EntryKey { kind, name }) => write!(out, "{kind} {name}"),
            RowId::Key(key) => write!(out, "key {key}"),
        }
    }
}

/// A row of any kind that datacenters copy. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum CopiedRow {
    Acl(Arc<AclRow>),
    Entry(Arc<EntryRow>),
    Key(Arc<KvRow>),
}

impl CopiedRow {
    pub fn id(&self) -> RowId {
        match self {
            CopiedRow::Acl(row) => RowId::acl(row.kind(), &row.id),
            CopiedRow::Entry(row) => RowId::Entry(row.key()),
            CopiedRow::Key(row) => RowId::Key(row.key_owned()),
        }
    }

    /// True if the two rows are equal except for their indexes, which each datacenter sets itself.
    pub fn has_content_of(&self, other: &CopiedRow) -> bool {
        match (self, other) {
            (CopiedRow::Acl(one), CopiedRow::Acl(other)) => one.has_content_of(other),
            (CopiedRow::Entry(one), CopiedRow::Entry(other)) => one.json == other.json,
            (CopiedRow::Key(one), CopiedRow::Key(other)) => {
                one.value() == other.value() && one.flags() == other.flags()
            }
            _ => false,
        }
    }

    pub(super) fn create_index(&self) -> Index {
        match self {
            CopiedRow::Acl(row) => row.create_index,
            CopiedRow::Entry(row) => row.create_index,
            CopiedRow::Key(row) => row.create_index,
        }
    }

    pub(super) fn modify_index(&self) -> Index {
        match self {
            CopiedRow::Acl(row) => row.modify_index,
            CopiedRow::Entry(row) => row.modify_index,
            CopiedRow::Key(row) => row.modify_index,
        }
    }
}

/// A row with its version, which identifies the writes that created and last changed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct VersionedRow {
    pub row: CopiedRow,
    pub version: RowVersion,
}

/// Identifies one intention within the configuration entry of its destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct IntentionId {
    pub entry: EntryKey,
    /// The name of the calling service, which is the source of the intention.
    pub caller: String,
    /// The peered cluster that the calling service is in. Empty for the local cluster.
    pub peer: String,
}

/// Records when an intention was deleted. Replication merges the intentions of two datacenters if
/// both have edited the same configuration entry. This record keeps the merge from bringing a
/// deleted intention back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub(crate) struct Deletion {
    pub index: Index,
    /// True if the deletion counts as a write of this datacenter, namely our log entry at `index`.
    /// We can then check whether another datacenter has replicated exactly that entry.
    ///
    /// This is the case for local deletions. It is also the case for deletions that were replicated
    /// from an unrelated cluster, such as one that was set up separately, because we do not track
    /// that cluster's writes.
    ///
    /// False for all other replicated deletions, for which the original write is not recorded.
    pub is_own: bool,
}
