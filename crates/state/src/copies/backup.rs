//! The lineage in a backup, and the epoch that a restore begins.
//!
//! Whom a datacenter follows is not in a backup: the others tell it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::change_log::ChangeLog;
use super::lineage::Epochs;
use super::{CopyScope, CopyTables, Knowledge, RowFamily, RowId, RowVersion};
use crate::store::Writer;
use crate::{Event, Index};

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LineageRow {
    Epochs(RowFamily, Epochs),
    Learned(CopyScope, Knowledge),
    /// With the index at which the row was copied.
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

    /// Its highest index of this datacenter.
    pub(crate) fn index(&self) -> Index {
        match self {
            LineageRow::Epochs(_, epochs) => {
                epochs.0.iter().map(|start| start.index).max().unwrap_or_default()
            }
            LineageRow::Learned(..) => Index(0),
            LineageRow::Version(.., index) => *index,
        }
    }
}

pub(crate) fn rows(tables: &CopyTables) -> impl Iterator<Item = LineageRow> {
    let epochs = RowFamily::ALL.into_iter().filter_map(|family| {
        let epochs = &tables.lines.of(family).epochs;
        (!epochs.0.is_empty()).then(|| LineageRow::Epochs(family, epochs.clone()))
    });
    let learned = tables.learned.parts();
    let learned = learned.map(|(scope, known)| LineageRow::Learned(scope.clone(), known.clone()));
    let versions = tables.versions.iter();
    let versions =
        versions.map(|(id, (version, at))| LineageRow::Version(id.clone(), *version, *at));
    epochs.chain(learned).chain(versions)
}

pub(crate) fn load_row(tables: &mut CopyTables, row: LineageRow) {
    match row {
        LineageRow::Epochs(family, epochs) => tables.lines.of_mut(family).epochs = epochs,
        LineageRow::Learned(scope, known) => tables.learned.learn(scope, &known),
        LineageRow::Version(id, version, at) => drop(tables.versions.insert(id, (version, at))),
    }
}

/// The rows of a family have been replaced by those of a backup, which was saved at an index.
/// `restore_id` is random.
pub(crate) fn restore(
    writer: &mut Writer<'_>,
    backup: &CopyTables,
    family: RowFamily,
    saved_at: Index,
    restore_id: u64,
) {
    if !writer.tables.copies.has_begun() {
        return;
    }
    let (tables, index) = (Arc::make_mut(&mut writer.tables.copies), writer.index);
    let line = tables.lines.of_mut(family);
    line.epochs = backup.lines.of(family).epochs.clone();
    // Nobody knows the writes of a backup without lineage.
    if line.epochs.0.is_empty() {
        line.epochs.begin(!restore_id, Index(0));
    }
    line.epochs.begin(restore_id, Index(saved_at.0 + 1));
    line.log = ChangeLog::default();
    (line.log.floor, line.log.last) = (index, index);
    tables.learned.forget(family);
    tables.learned.merge(&backup.learned.within(&family.scope()));
    let others = tables.versions.iter().filter(|(id, _)| id.family() != family);
    let restored = backup.versions.iter().filter(|(id, _)| id.family() == family);
    tables.versions = others.chain(restored).map(|(id, it)| (id.clone(), *it)).collect();
    tables.forget_conflicts(&family.scope());
    if family == RowFamily::Entries {
        tables.deleted_intentions = Default::default();
    }
    for (_, stream) in tables.streams.iter_mut().filter(|(scope, _)| scope.family() == family) {
        stream.lose_cursor(index);
    }
    writer.events.push(Event::Copies);
}

/// A cluster continues from the data of one server, whose last index is `last`. The lost servers
/// may have sent later writes to the copies.
pub(crate) fn recover(tables: &mut CopyTables, epoch: u64, last: Index, next: Index) {
    if !tables.has_begun() {
        return;
    }
    for family in RowFamily::ALL {
        let line = tables.lines.of_mut(family);
        line.epochs.begin(epoch, Index(last.0 + 1));
        (line.log.floor, line.log.last) = (next, next);
    }
}
