//! The rows in which a backup stores the lineage: epochs, known writes and versions of rows.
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
    Epochs(RowFamily, Epochs),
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

pub(crate) fn rows(tables: &CopyTables) -> impl Iterator<Item = LineageRow> {
    let epochs = RowFamily::ALL.into_iter().filter_map(|family| {
        let epochs = &tables.lines.of(family).epochs;
        if epochs.0.is_empty() {
            return None;
        }
        Some(LineageRow::Epochs(family, epochs.clone()))
    });
    let learned = tables.learned.parts();
    let learned = learned.map(|(scope, known)| LineageRow::Learned(scope.clone(), known.clone()));
    let versions = tables.versions.iter();
    let versions =
        versions.map(|(id, (version, at))| LineageRow::Version(id.clone(), *version, *at));
    [section(epochs), section(learned), section(versions)]
        .into_iter()
        .flatten()
}

pub(crate) fn load_row(tables: &mut CopyTables, row: LineageRow) {
    match row {
        LineageRow::Epochs(family, epochs) => tables.lines.of_mut(family).epochs = epochs,
        LineageRow::Learned(scope, known) => tables.learned.learn(scope, &known),
        LineageRow::Version(id, version, at) => {
            tables.versions.insert(id, (version, at));
        }
    }
}
