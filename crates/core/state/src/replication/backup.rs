//! Converts the *lineage* to and from the rows of a backup. The lineage records which writes this
//! datacenter has made, and which it has replicated from others. It identifies a write by its index
//! and its *epoch*: a stretch of one cluster's log that an election, restore or recovery begins.
//!
//! A backup does not say which datacenter is the primary. A restored datacenter learns that from
//! the other datacenters.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::epochs::Epochs;
use super::{CopyScope, CopyTables, RowFamily, RowId, RowVersion, VersionVector};
use crate::Index;
use crate::table::section;

/// One record of a backup's replication metadata. This metadata says which writes the datacenter
/// had made itself, and which it had replicated from other datacenters. Variants are appended,
/// never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum LineageRow {
    /// This datacenter's own write history for one kind of data, such as keys. The history is
    /// divided into epochs, and each election, restore or recovery begins a new one. `Epochs` has
    /// the id and first index of each.
    Epochs(RowFamily, Epochs),
    /// How far this datacenter has replicated the writes of other datacenters. `CopyScope` says
    /// which data this is about, such as the keys under one prefix.
    Learned(CopyScope, VersionVector),
    /// Describes a row that was replicated from another datacenter. The fields are the row's id,
    /// its version, and the local index at which it was stored. The version identifies the writes
    /// that created and last changed the row, by their places in the log of the datacenter that
    /// made them.
    Version(RowId, RowVersion, Index),
}

impl LineageRow {
    pub fn family(&self) -> RowFamily {
        match self {
            LineageRow::Epochs(family, _) => *family,
            LineageRow::Learned(scope, _) => scope.family(),
            LineageRow::Version(id, ..) => id.family(),
        }
    }

    /// Returns the highest index from this datacenter's own log that this backup record mentions,
    /// or 0 if there is none. Indexes from the logs of other datacenters are ignored.
    pub(crate) fn index(&self) -> Index {
        match self {
            LineageRow::Epochs(_, epochs) => epochs
                .0
                .iter()
                .map(|start| start.index)
                .max()
                .unwrap_or_default(),
            LineageRow::Learned(..) => Index(0),
            LineageRow::Version(.., index) => *index,
        }
    }
}

/// Converts the replication metadata in `tables` to rows for a backup. The metadata says which
/// writes this datacenter has made, and which it has replicated from others.
pub(crate) fn rows(tables: &CopyTables) -> impl Iterator<Item = LineageRow> {
    let epochs = RowFamily::ALL.into_iter().filter_map(|family| {
        let epochs = &tables.lines.of(family).epochs;
        if epochs.0.is_empty() {
            return None;
        }
        Some(LineageRow::Epochs(family, epochs.clone()))
    });
    let learned = tables.learned.parts();
    let learned = learned
        .map(|(scope, known_writes)| LineageRow::Learned(scope.clone(), known_writes.clone()));
    let versions = tables.versions.iter();
    let versions = versions
        .map(|(id, (version, stored_at))| LineageRow::Version(id.clone(), *version, *stored_at));
    // `section` boxes each iterator, which gives all three the same type.
    [section(epochs), section(learned), section(versions)]
        .into_iter()
        .flatten()
}

/// Adds one row of a backup to `tables`.
pub(crate) fn load_row(tables: &mut CopyTables, row: LineageRow) {
    match row {
        LineageRow::Epochs(family, epochs) => tables.lines.of_mut(family).epochs = epochs,
        LineageRow::Learned(scope, known_writes) => tables.learned.learn(scope, &known_writes),
        LineageRow::Version(id, version, stored_at) => {
            tables.versions.insert(id, (version, stored_at));
        }
    }
}
