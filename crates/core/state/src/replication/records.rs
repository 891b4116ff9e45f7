//! Converts `CopyTables`, the state of replication between datacenters, to and from the records
//! that a snapshot stores.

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

const BEFORE_FIRST_INDEX: Index = Index(0);

/// One piece of `CopyTables` in a snapshot. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub(crate) enum CopyRecord {
    /// A record of where writes came from, such as the version of one replicated row. Replication
    /// uses these records to tell which of two datacenters has the newer row.
    Lineage(LineageRow),
    /// Metadata for the list of recently changed rows, which other datacenters fetch. There is one
    /// list for each kind of data (`family`), such as ACL objects. The list is complete after the
    /// index `floor`. `last` is the index that this datacenter reports to the others as its own
    /// latest write.
    Log {
        family: RowFamily,
        floor: Index,
        last: Index,
    },
    /// A row that has changed recently, and the index of the change. Other datacenters use these
    /// records to fetch only the changed rows.
    Changed(RowId, Index),
    /// A row that differs between this datacenter and the one that it is replicated from. An
    /// operator must choose which version to keep.
    Conflict(RowId, Conflict),
    /// The state of replicating one set of rows from another datacenter.
    Stream(CopyScope, Stream),
    /// A replicated change that has been received but not applied yet. It belongs to an atomic
    /// batch whose remaining changes are still to come.
    Staged(CopyScope, RowChange),
    /// A key or prefix whose old values were erased from the KV history, and the index at which
    /// that happened.
    Purge(KeyOrPrefix, Index),
    /// Which datacenter is the primary. `configured` holds the `primary_datacenter` setting that
    /// each server has reported, by Raft id.
    Ownership {
        ownership: Option<Ownership>,
        configured: SortedMap<u64, String>,
        /// The index at which the replication setup last changed (`CopyTables::reconciled_at`). The
        /// setup says which datacenter is the primary, and what this datacenter replicates from
        /// where.
        index: Index,
    },
    DeletedIntention(IntentionId, Deletion),
    /// A token that was deleted in this datacenter, and the index of the deletion.
    Revoked(RowId, Index),
    /// The index of the last command that erased old values from the KV history, or changed how
    /// many old values the history keeps. Such a command changes no key, so this index is what
    /// tells other datacenters that there is something new to replicate.
    Erased(Index),
    /// When an auth method was last deleted, in milliseconds since 1970.
    DeletedMethod {
        name: String,
        deleted_ms: u64,
    },
}

/// Returns the replication state as records for a Raft snapshot. There are none until all servers
/// support these records, because older versions of Tribune cannot decode them.
pub(crate) fn records(tables: &CopyTables) -> impl Iterator<Item = CopyRecord> {
    if !tables.has_begun() {
        // Return an empty iterator. `flatten` only gives it the same type as the iterator at the
        // end of this function.
        return Vec::new().into_iter().flatten();
    }

    let change_logs = RowFamily::ALL.into_iter().flat_map(|family| {
        // `lines` has the replication state of each family of rows, such as the ACL objects.
        let recent_changes = &tables.lines.of(family).log;
        let changed = recent_changes
            .rows
            .after(BEFORE_FIRST_INDEX)
            .map(|(index, id)| CopyRecord::Changed(id.clone(), *index));
        // The `Log` record must come last, because loading a `Changed` record acts like a new
        // write, and can raise the two indexes that `Log` restores. `last` is the index of the
        // latest write, and `floor` the one after which the list of changes is complete.
        changed.chain([CopyRecord::Log {
            family,
            floor: recent_changes.floor,
            last: recent_changes.last,
        }])
    });
    let conflicts = tables
        .conflicts
        .iter()
        .map(|(id, conflict)| CopyRecord::Conflict(id.clone(), conflict.clone()));
    let streams = tables
        .streams
        .iter()
        .map(|(scope, stream)| CopyRecord::Stream(scope.clone(), stream.clone()));
    let staged = tables.staged.iter().flat_map(|(scope, changes)| {
        changes
            .iter()
            .map(|change| CopyRecord::Staged(scope.clone(), change.clone()))
    });
    let purges = tables
        .purges
        .iter()
        .map(|(target, index)| CopyRecord::Purge(target.clone(), *index));
    let deleted_intentions = tables
        .deleted_intentions
        .iter()
        .map(|(id, deletion)| CopyRecord::DeletedIntention(id.clone(), *deletion));
    let revoked_tokens = tables
        .revoked
        .after(BEFORE_FIRST_INDEX)
        .map(|(index, id)| CopyRecord::Revoked(id.clone(), *index));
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
        index: tables.reconciled_at,
    };
    let lineage = backup::rows(tables).map(CopyRecord::Lineage);

    // `section` boxes each iterator, so that they all fit in one list.
    let sections = vec![
        section(lineage),
        section(change_logs),
        section(conflicts),
        section(streams),
        section(staged),
        section(purges),
        section(deleted_intentions),
        section(revoked_tokens),
        section(deleted_methods),
        section([ownership, CopyRecord::Erased(tables.erased_at)]),
    ];
    sections.into_iter().flatten()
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
        CopyRecord::Conflict(id, conflict) => {
            tables.conflicts.insert(id, conflict);
        }
        CopyRecord::Stream(scope, stream) => {
            tables.streams.insert(scope, stream);
        }
        CopyRecord::Staged(scope, change) => {
            tables.staged.entry(scope).or_default().push_back(change)
        }
        CopyRecord::Purge(target, index) => {
            tables.purges.insert(target, index);
        }
        CopyRecord::DeletedIntention(id, deletion) => {
            tables.deleted_intentions.insert(id, deletion);
        }
        CopyRecord::Revoked(id, index) => {
            tables.revoked.add(id, index);
        }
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
            tables.reconciled_at = index;
        }
    }
}
