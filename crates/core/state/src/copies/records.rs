//! The tables of copying in a snapshot.

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedMap;

use super::backup::{self, LineageRow};
use super::rows::Deletion;
use super::{
    Conflict, CopyScope, CopyTables, IntentionId, Ownership, RowChange, RowFamily, RowId, Stream,
};
use crate::Index;
use crate::history::KeyOrPrefix;
use crate::table::section;

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub(crate) enum CopyRecord {
    Lineage(LineageRow),
    Log {
        family: RowFamily,
        floor: Index,
        last: Index,
    },
    Changed(RowId, Index),
    Conflict(RowId, Conflict),
    Stream(CopyScope, Stream),
    Staged(CopyScope, RowChange),
    Purge(KeyOrPrefix, Index),
    Ownership {
        ownership: Option<Ownership>,
        configured: SortedMap<u64, String>,
        index: Index,
    },
    DeletedIntention(IntentionId, Deletion),
    Revoked(RowId, Index),
    Erased(Index),
    DeletedMethod {
        name: String,
        deleted_ms: u64,
    },
}

/// None until the level has risen: earlier versions do not know these records.
pub(crate) fn records(tables: &CopyTables) -> impl Iterator<Item = CopyRecord> {
    let logs = RowFamily::ALL.into_iter().flat_map(|family| {
        let log = &tables.lines.of(family).log;
        let changed = log
            .rows
            .after(Index(0))
            .map(|(index, id)| CopyRecord::Changed(id.clone(), *index));
        changed.chain([CopyRecord::Log {
            family,
            floor: log.floor,
            last: log.last,
        }])
    });
    let conflicts = tables.conflicts.iter();
    let conflicts = conflicts.map(|(id, it)| CopyRecord::Conflict(id.clone(), it.clone()));
    let streams = tables.streams.iter();
    let streams = streams.map(|(scope, it)| CopyRecord::Stream(scope.clone(), it.clone()));
    let staged = tables.staged.iter().flat_map(|(scope, changes)| {
        changes
            .iter()
            .map(|change| CopyRecord::Staged(scope.clone(), change.clone()))
    });
    let purges = tables
        .purges
        .iter()
        .map(|(it, index)| CopyRecord::Purge(it.clone(), *index));
    let deleted = tables.deleted_intentions.iter();
    let deleted = deleted.map(|(id, it)| CopyRecord::DeletedIntention(id.clone(), *it));
    let revoked = tables.revoked.after(Index(0));
    let revoked = revoked.map(|(index, id)| CopyRecord::Revoked(id.clone(), *index));
    let deleted_methods =
        tables
            .deleted_methods
            .iter()
            .map(|(name, deleted_ms)| CopyRecord::DeletedMethod {
                name: name.clone(),
                deleted_ms: *deleted_ms,
            });
    let ownership = CopyRecord::Ownership {
        ownership: tables.ownership.clone(),
        configured: tables.configured.clone(),
        index: tables.arranged_at,
    };
    let lineage = backup::rows(tables).map(CopyRecord::Lineage);
    let sections = vec![
        section(lineage),
        section(logs),
        section(conflicts),
        section(streams),
        section(staged),
        section(purges),
        section(deleted),
        section(revoked),
        section(deleted_methods),
        section([ownership, CopyRecord::Erased(tables.erased_at)]),
    ];
    sections
        .into_iter()
        .flatten()
        .filter(|_| tables.has_begun())
}

pub(crate) fn load_record(tables: &mut CopyTables, record: CopyRecord) {
    match record {
        CopyRecord::Lineage(row) => backup::load_row(tables, row),
        CopyRecord::Log {
            family,
            floor,
            last,
        } => {
            let log = &mut tables.lines.of_mut(family).log;
            log.floor = floor;
            log.last = last;
        }
        CopyRecord::Changed(id, index) => tables.lines.of_mut(id.family()).log.add(id, index),
        CopyRecord::Conflict(id, conflict) => drop(tables.conflicts.insert(id, conflict)),
        CopyRecord::Stream(scope, stream) => drop(tables.streams.insert(scope, stream)),
        CopyRecord::Staged(scope, change) => {
            tables.staged.entry(scope).or_default().push_back(change)
        }
        CopyRecord::Purge(target, index) => drop(tables.purges.insert(target, index)),
        CopyRecord::DeletedIntention(id, it) => drop(tables.deleted_intentions.insert(id, it)),
        CopyRecord::Revoked(id, index) => drop(tables.revoked.add(id, index)),
        CopyRecord::Erased(index) => tables.erased_at = index,
        CopyRecord::DeletedMethod { name, deleted_ms } => {
            tables.deleted_methods.insert(name, deleted_ms);
        }
        CopyRecord::Ownership {
            ownership,
            configured,
            index,
        } => {
            tables.ownership = ownership;
            tables.configured = configured;
            tables.arranged_at = index;
        }
    }
}
