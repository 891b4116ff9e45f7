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

/// One record in a backup that describes which writes this datacenter has made, or has replicated
/// from other datacenters. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum LineageRow {
    /// The epochs in which this datacenter has written one family of rows, with their starts.
    Epochs(RowFamily, Epochs),
    /// The writes of other datacenters that this one has replicated, for the rows in the scope.
    Learned(CopyScope, VersionVector),
    /// Describes a row that was replicated from another datacenter: its id, the writes that created
    /// and last changed it, and the local index at which it was stored.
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

    /// Returns the highest local index in this row. Indexes of other datacenters do not count.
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

/// Returns the rows that store the lineage of `tables` in a backup.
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
