//! The commands that replicate rows between datacenters. Each one identifies the state that it was
//! planned for, so any server may send it, and a command that arrives late changes nothing.
//!
//! - A *stream* replicates one set of rows (a `CopyScope`) from another datacenter, its source. Its
//!   *cursor* is the point in the source's log that it has reached. Its *revision* rises with each
//!   change that it stores, which makes older plans outdated.
//! - A *plan* is a list of changes from the source. It is stored in *parts*, one per log entry.
//! - A *lineage* holds version vectors, which say which writes a datacenter has seen: the last
//!   index in each *epoch*, or stretch of one cluster's log.
//! - A *line* holds our own epochs and log of changes for one kind of row, for others to fetch.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_sorted::SortedSet;

use super::{
    CopiedRow, CopyScope, CopyTables, EpochIndex, IntentionId, Lineage, Ownership, RowChange,
    RowFamily, RowId, RowVersion, Stream, StreamSettings, VersionedRow, find_row, intentions,
    logins,
};
use crate::acl::{self, Access, AclKind, CopyChange, Denial, Resource};
use crate::config_entry::{EntryCommand, kind};
use crate::level::{LEVEL_ADOPTED_DELETIONS, LEVEL_DELETIONS, LEVEL_EXPIRY};
use crate::push::rules::require_no_rollout;
use crate::store::Writer;
use crate::table::Queue;
use crate::{Event, Index, Outcome, Permissions, Refusal, history, kv};

/// A Raft command for replication between datacenters. Applying it normally returns a flag, which
/// is false if the command was ignored, for example because it was outdated. Variants are appended,
/// never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum CopyCommand {
    SetOwnership(OwnershipUpdate),
    /// Stores one server's `primary_datacenter` setting in the Raft state, where the other servers
    /// can see it.
    Configured {
        raft_id: u64,
        primary: String,
    },
    Store(PlanPart),
    /// Stores one ACL token that was fetched from the primary datacenter. The second field says how
    /// far the primary's log had got at that time. The command does nothing if replication has
    /// already passed that point, because the token may have been deleted since.
    Token(VersionedRow, EpochIndex),
    /// Accepts changes that were made in a secondary datacenter, and stores them as ordinary local
    /// writes. It is applied in the datacenter that owns the rows, such as the primary.
    Adopt {
        put: Vec<CopiedRow>,
        delete: Vec<RowId>,
    },
    /// Applied in the primary datacenter when a client deletes an intention that the primary does
    /// not have. The primary may have lost the intention in a restore, while secondary datacenters
    /// still have it. This command records the deletion anyway, so that the secondaries delete the
    /// intention too.
    DeleteIntention(IntentionId),
    /// A new leader's first write, which gives the log from `first_index` on a random id (an
    /// epoch).
    ///
    /// If the servers restart from old disk images, they lose their latest writes, and reuse the
    /// indexes and even the Raft terms of those writes. The random id is never reused, so other
    /// datacenters can tell the new writes from the lost ones.
    BeginEpoch {
        random: u64,
        first_index: Index,
    },
}

/// Sets which datacenter is the primary, and what this datacenter replicates from where.
///
/// Both change in one log entry. Otherwise, a datacenter that steps down as primary could briefly
/// accept local writes to rows that it should already be replicating from the new primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct OwnershipUpdate {
    /// The index of the last change to the replication setup (`CopyTables::reconciled_at`) when
    /// this command was prepared. If the setup has changed since, the command is ignored.
    pub checked_at: Index,
    pub ownership: Option<Ownership>,
    pub streams: BTreeMap<CopyScope, StreamSettings>,
}

/// One part of a plan. A plan is the list of changes that replication has computed to bring the
/// local rows up to date, and may be too large for one log entry.
///
/// The first part is rejected if the local rows have changed since the index `revision`, at which
/// the plan was computed. Each later part is accepted only directly after its predecessor. If a
/// plan stays unfinished, the next plan discards the changes that it has left in the buffer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PlanPart {
    pub scope: CopyScope,
    pub revision: Index,
    /// A random id that all parts of one list of replicated changes share.
    pub plan: u64,
    /// A list of replicated changes (a plan) is stored in parts, one per log entry. This is the
    /// number of this part, counted from 0.
    pub number: u64,
    pub changes: Vec<RowChange>,
    pub end: PartEnd,
}

/// A list of replicated changes is stored in parts, one per log entry. This says what happens once
/// a part is stored. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PartEnd {
    /// Buffers this part's replicated changes instead of applying them. They take effect together
    /// with a later part that is marked `Apply` or `Finish`.
    Hold,
    /// Applies the replicated changes in this log entry and those buffered from earlier entries,
    /// although more follow. This is used, for example, when there are too many changes to buffer
    /// them all.
    ///
    /// The local rows may then mix old and new data, so this datacenter forgets how far replication
    /// has got. Unless a `Finish` follows, it must fetch and compare all rows again.
    Apply,
    /// Marks the last log entry of a list of replicated changes. Applies the changes in this entry
    /// and those that earlier entries have buffered with `Hold`, and records how far replication
    /// has then got.
    Finish(CopyProgress),
}

/// The progress that a replicating datacenter records once it has stored all changes from one reply
/// of the datacenter that it replicates from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CopyProgress {
    /// The point in the other datacenter's log up to which its changes are now stored here.
    pub cursor: Option<EpochIndex>,
    /// The version vectors of the datacenter that we replicate from. They say which writes that
    /// datacenter has seen, and are merged into our own vectors. This is `None` if the two
    /// datacenters share no history, for example because they were set up as separate clusters.
    pub learned: Option<Lineage>,
    /// The datacenters further up the chain of replication. If we replicate from B, and B
    /// replicates the same data from A, this lists A.
    pub upstream: Vec<String>,
}

/// Checks whether a client may send this replication command.
///
/// Clients may send only `CopyCommand::Adopt`, with which an operator resolves a conflict by
/// writing a secondary datacenter's rows to the datacenter that owns them. All other commands are
/// internal to the servers.
///
/// # Errors
/// If the command is not `CopyCommand::Adopt`, or if the caller lacks `operator:write` or write
/// access to any row that the command stores or deletes.
pub(crate) fn admit(permissions: &Permissions, command: &CopyCommand) -> Result<(), Denial> {
    let CopyCommand::Adopt { put, delete } = command else {
        return Err(Denial::ServersOnly);
    };
    permissions.require(Resource::Operator.write(""))?;
    let ids = put.iter().map(CopiedRow::id).chain(delete.iter().cloned());
    for id in ids {
        match &id {
            RowId::Acl(..) => permissions.require(Resource::Acl.write(""))?,
            RowId::Entry(key) => {
                if let Some(need) = kind::need(&key.kind, &key.name, Access::Write) {
                    permissions.require(need)?;
                }
            }
            RowId::Key(key) => permissions.require(Resource::Key.write(key))?,
        }
    }
    Ok(())
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &CopyCommand) -> Outcome {
    let is_applied = match command {
        CopyCommand::SetOwnership(update) => set_ownership(writer, update),
        CopyCommand::Configured { raft_id, primary } => {
            record_configured_primary(writer, *raft_id, primary);
            true
        }
        CopyCommand::Store(part) => store_part(writer, part),
        CopyCommand::Token(token, position) => store_token(writer, token, *position),
        CopyCommand::DeleteIntention(id) => intentions::delete_absent(writer, id),
        CopyCommand::BeginEpoch {
            random,
            first_index,
        } => {
            begin_epochs(writer, *random, *first_index);
            true
        }
        CopyCommand::Adopt { put, delete } => {
            let adopted = writer.all_or_nothing(|writer| adopt(writer, put, delete));
            if let Err(refusal) = adopted {
                return Outcome::Refused(refusal);
            }
            true
        }
    };
    Outcome::Flag(is_applied)
}

/// Returns the replication tables for writing.
fn copy_tables<'a>(writer: &'a mut Writer<'_>) -> &'a mut CopyTables {
    Arc::make_mut(&mut writer.tables.copies)
}

/// Records one server's `primary_datacenter` setting. Also removes the recorded settings of servers
/// that have left the cluster.
fn record_configured_primary(writer: &mut Writer<'_>, raft_id: u64, primary: &str) {
    let servers = writer.tables.members.servers.clone();
    let reports = &mut copy_tables(writer).configured;
    reports.retain(|id, _| servers.contains_key(id));
    reports.insert(raft_id, primary.to_owned());
}

fn begin_epochs(writer: &mut Writer<'_>, random: u64, first_index: Index) {
    for family in RowFamily::ALL {
        copy_tables(writer)
            .lines
            .of_mut(family)
            .epochs
            .begin_for_leader(random, first_index);
    }
    writer.events.push(Event::Copies);
}

/// Sets the primary datacenter and what is replicated. Does nothing and returns false if either has
/// changed since `update` was prepared.
fn set_ownership(writer: &mut Writer<'_>, update: &OwnershipUpdate) -> bool {
    if writer.tables.copies.reconciled_at != update.checked_at {
        return false;
    }
    let index = writer.index;
    let tables = copy_tables(writer);
    let old_cluster_setting = tables.ownership.as_ref().map(|old| &old.configured);
    let new_cluster_setting = update.ownership.as_ref().map(|new| &new.configured);
    if old_cluster_setting != new_cluster_setting {
        // `configured` holds the value of the setting `primary_datacenter` that each server has
        // reported. The cluster has just switched to a new value, so discard those reports.
        tables.configured.clear();
    }
    tables.ownership.clone_from(&update.ownership);
    tables.reconciled_at = index;
    remove_outdated_streams(tables, &update.streams, index);
    add_missing_streams(tables, &update.streams, index);
    writer.events.push(Event::Copies);
    true
}

/// Stops replicating each set of rows that `wanted` omits, or lists with different settings.
fn remove_outdated_streams(
    tables: &mut CopyTables,
    wanted: &BTreeMap<CopyScope, StreamSettings>,
    index: Index,
) {
    for (scope, stream) in std::mem::take(&mut tables.streams) {
        match wanted.get(&scope) {
            Some(settings) if *settings == stream.settings => {
                tables.streams.insert(scope, stream);
                continue;
            }
            Some(_) => {}
            // This datacenter stops replicating the rows in `scope`, and becomes their owner. It
            // tells other datacenters that its own writes end at the index `log.last`, but local
            // edits of replicated rows usually do not advance that index. Advance it here, or those
            // edits would be missing from the writes that we report.
            None => {
                tables.lines.of_mut(scope.family()).log.last = index;
                tables.forget_conflicts(&scope);
            }
        }
        tables.staged.remove(&scope);
    }
}

/// Starts to replicate each set of rows in `wanted` that is not being replicated yet.
fn add_missing_streams(
    tables: &mut CopyTables,
    wanted: &BTreeMap<CopyScope, StreamSettings>,
    index: Index,
) {
    for (scope, settings) in wanted {
        tables
            .streams
            .entry(scope.clone())
            .or_insert_with(|| Stream {
                settings: settings.clone(),
                revision: index,
                next_part: None,
                cursor: None,
                is_foreign: false,
                upstream: Vec::new(),
            });
    }
}

/// Stores one part of a list of replicated changes, which may span several log entries. Returns
/// false, and stores nothing, if the part is out of order, or if the local rows have changed since
/// the list was computed.
fn store_part(writer: &mut Writer<'_>, part: &PlanPart) -> bool {
    let PlanPart {
        scope,
        revision,
        plan,
        number,
        changes,
        end,
    } = part;
    let Some(stream) = writer.tables.copies.streams.get(scope) else {
        return false;
    };
    let is_first_part = *number == 0;
    let is_expected = if is_first_part {
        stream.revision == *revision
    } else {
        stream.next_part == Some((*plan, *number))
    };
    if !is_expected {
        return false;
    }

    // When a new plan begins, discard the changes that an unfinished plan has left in the buffer.
    let mut staged = match copy_tables(writer).staged.remove(scope) {
        Some(staged) if !is_first_part => staged,
        _ => Queue::default(),
    };
    match end {
        PartEnd::Hold => {
            for change in changes {
                staged.push_back(change.clone());
            }
            copy_tables(writer).staged.insert(scope.clone(), staged);
        }
        PartEnd::Apply => apply_changes(writer, scope, staged.iter().chain(changes), None),
        PartEnd::Finish(progress) => {
            apply_changes(writer, scope, staged.iter().chain(changes), Some(progress))
        }
    }

    let index = writer.index;
    if let Some(stream) = copy_tables(writer).streams.get_mut(scope) {
        stream.revision = index;
        stream.next_part = Some((*plan, number + 1));
    }
    true
}

/// Applies changes from another datacenter to the local rows. If `progress` is given, this also
/// records how far replication has got.
fn apply_changes<'a>(
    writer: &mut Writer<'_>,
    scope: &CopyScope,
    changes: impl Iterator<Item = &'a RowChange>,
    progress: Option<&CopyProgress>,
) {
    let index = writer.index;
    let source_lineage = progress.and_then(|progress| progress.learned.as_ref());
    if let Some(stream) = copy_tables(writer).streams.get_mut(scope) {
        // The cursor is the point in the other datacenter's log up to which we have replicated. One
        // batch of replicated changes can span several of our log entries, and while it is only
        // partly applied, our rows match no such point. So clear the cursor. The batch's last entry
        // brings the new cursor in `progress`.
        stream.lose_cursor(index);
        if let Some(progress) = progress {
            stream.cursor = progress.cursor;
            stream.is_foreign = progress.learned.is_none();
            stream.upstream.clone_from(&progress.upstream);
        }
    }

    let mut has_changed = false;
    for change in changes {
        has_changed = true;
        change_row(writer, change);
    }

    if *scope == CopyScope::Access && may_mark_acl_as_copy(writer, source_lineage) {
        acl::mark_as_copy(writer);
    }

    let has_lineage_changed = merge_lineage(writer, source_lineage);

    // A third datacenter may in turn replicate from us. Our list of recent changes to ACL objects
    // and configuration entries omits replicated writes, so that datacenter must fetch all those
    // rows again. Changed keys come from another buffer, which includes replicated writes.
    let family = scope.family();
    if family != RowFamily::Keys && (has_changed || has_lineage_changed) {
        require_full_fetch(writer, family);
    }
}

/// Merges `source_lineage`, the version vectors of the datacenter that we replicate from, into our
/// own version vectors, which record the writes that we have replicated. Returns true if our
/// vectors have changed.
fn merge_lineage(writer: &mut Writer<'_>, source_lineage: Option<&Lineage>) -> bool {
    let may_forget_epochs = writer.tables.system.level >= LEVEL_EXPIRY;
    let tables = copy_tables(writer);
    let learned_before = tables.learned.clone();
    if let Some(source_lineage) = source_lineage {
        tables.learned.merge(source_lineage);
    }
    if may_forget_epochs {
        // A version vector has one entry for each epoch (one leader's stretch of a log). To save
        // space, a datacenter merges its oldest epochs under one shared id. Remove the entries that
        // the entry for that shared id already covers.
        tables.learned.forget_folded_epochs();
    }
    learned_before != tables.learned
}

/// Wakes the datacenters that replicate `family` from this one, and makes them fetch all its rows.
///
/// They normally read this datacenter's list of recent changes, but that list omits replicated
/// writes. Raising its `floor` marks it as incomplete up to the current log entry.
fn require_full_fetch(writer: &mut Writer<'_>, family: RowFamily) {
    let index = writer.index;
    copy_tables(writer).lines.of_mut(family).log.floor = index;
    writer.events.push(Event::Copies);
}

/// True if this datacenter may mark its ACL tables as a replica of the primary's. Among other
/// effects, that mark (`has_acl_copies`) disables ACL bootstrapping here.
///
/// `source_lineage` holds the primary's version vectors, which say which writes the primary has
/// seen. It is `None` while more replicated changes are still to come, and if the primary is an
/// unrelated cluster. In both cases the local tables are not a complete replica.
fn may_mark_acl_as_copy(writer: &Writer<'_>, source_lineage: Option<&Lineage>) -> bool {
    let Some(source_lineage) = source_lineage else {
        return false;
    };
    // Older versions of Tribune mark ACL tables as a replica without storing version vectors. We
    // take that combination to mean that all ACL objects here came from the primary. So do not set
    // the mark if the primary sent no vectors, or objects that were created here would pass for
    // replicas.
    if source_lineage.is_empty() {
        // Older versions of Tribune mark the ACL tables as a replica even if the primary sent no
        // version vectors. All servers must apply a log entry alike, so return true as they do
        // until the cluster's log format has reached `LEVEL_DELETIONS`.
        return writer.tables.system.level < LEVEL_DELETIONS;
    }
    true
}

/// Stores a token that was fetched from the primary datacenter. Returns false, and stores nothing,
/// if the token's policies may not have been replicated yet, or if the token may have been deleted
/// since it was fetched.
fn store_token(writer: &mut Writer<'_>, token: &VersionedRow, position: EpochIndex) -> bool {
    let index = writer.index;
    let Some(stream) = copy_tables(writer).streams.get_mut(&CopyScope::Access) else {
        return false;
    };
    // `token` was read from the primary datacenter at `position` in the primary's log. Store it
    // only if both of these hold:
    // - ACL replication has started, so the token's policies are already here.
    // - ACL replication has not gone past `position`. If it has, it may already have processed a
    //   deletion of the token, and storing the token would bring it back.
    let is_cursor_usable = stream
        .cursor
        .is_some_and(|cursor| cursor.epoch == position.epoch && cursor <= position);
    if stream.is_foreign || !is_cursor_usable {
        return false;
    }

    // Replication compares the primary's rows with ours, and stores the differences in one or more
    // log entries. A comparison from before this token was stored is outdated. Raise the revision,
    // so that its remaining entries are rejected.
    stream.revision = index;
    stream.next_part = None;
    change_row(writer, &RowChange::Put(token.row.clone(), token.version));
    require_full_fetch(writer, RowFamily::Access);
    true
}

/// Applies one replicated change, and records the version that the row then has.
fn change_row(writer: &mut Writer<'_>, change: &RowChange) {
    let index = writer.index;
    let (id, version) = match change {
        RowChange::Conflict(id, conflict) => {
            let conflicts = &mut copy_tables(writer).conflicts;
            match conflict {
                Some(conflict) => conflicts.insert(id.clone(), conflict.clone()),
                None => conflicts.remove(id),
            };
            return;
        }
        // The content of the local row is already right. Only update the record of which writes
        // created and last changed it, which replication uses to detect conflicts.
        RowChange::Confirm(id, version) => (id.clone(), Some(*version)),
        RowChange::Put(row, version) => {
            put(writer, row);
            (row.id(), Some(*version))
        }
        RowChange::Merge(row, version) => {
            put(writer, row);
            // This datacenter has computed `row` itself, for example by merging a local and a
            // replicated row. So record the current log entry as the row's last change.
            // `version.changed` names an earlier write, and a datacenter that has seen that write
            // would not recognise the content as new.
            let changed = writer.tables.copies.own_write(row.id().family(), index);
            let merged = RowVersion {
                changed,
                ..*version
            };
            (row.id(), Some(merged))
        }
        RowChange::Delete(id) => {
            delete(writer, id);
            (id.clone(), None)
        }
    };

    let tables = copy_tables(writer);
    // `log.rows` is the list from which other datacenters fetch this datacenter's own recent
    // writes. Replication has just superseded any local write to this row, so take the row off that
    // list.
    tables.lines.of_mut(id.family()).log.rows.remove(&id);
    match version {
        Some(version) => tables.versions.insert(id, (version, index)),
        None => tables.versions.remove(&id),
    };
}

/// Accepts a secondary datacenter's side of a conflict by deleting `deleted_ids` and storing
/// `rows`. These count as this datacenter's own writes, so other datacenters replicate them as
/// usual. Deletions come first, because a row may take the name of a deleted one.
fn adopt(
    writer: &mut Writer<'_>,
    rows: &[CopiedRow],
    deleted_ids: &[RowId],
) -> Result<(), Refusal> {
    for id in deleted_ids
        .iter()
        .cloned()
        .chain(rows.iter().map(CopiedRow::id))
    {
        if let RowId::Key(key) = id {
            require_no_rollout(writer.tables, &history::KeyOrPrefix::key(key))?;
        }
    }
    for id in deleted_ids {
        delete(writer, id);
    }

    // An ACL object may take a name that is in use if the object with that name comes later in
    // `rows`, and so is about to be overwritten. This lets two objects swap their names.
    let mut later_ids: SortedSet<RowId> = rows.iter().map(CopiedRow::id).collect();
    for row in rows {
        later_ids.remove(&row.id());
        if let CopiedRow::Acl(row) = row
            && row.kind() != AclKind::Token
            && let Some(holder) = writer.tables.acl.conflicting_row(row)
            && !later_ids.contains(&RowId::acl(holder.kind(), &holder.id))
        {
            let noun = row.kind().noun();
            let name = &row.name;
            return Err(Refusal::Conflict(format!(
                "another {noun} has the name {name:?} there: rename or delete that one first"
            )));
        }
        let is_new = find_row(writer.tables, &row.id()).is_none();
        put(writer, row);
        if is_new {
            logins::note_adoption(writer, row);
        }
    }
    Ok(())
}

fn put(writer: &mut Writer<'_>, row: &CopiedRow) {
    match row {
        CopiedRow::Acl(row) => acl::copy(writer, &CopyChange::Put(Box::new((**row).clone()))),
        CopiedRow::Entry(row) => write_entries(
            writer,
            EntryCommand {
                put: vec![(**row).clone()],
                ..Default::default()
            },
        ),
        CopiedRow::Key(row) => kv::replace(writer, &row.key_owned(), Some(row)),
    }
}

fn delete(writer: &mut Writer<'_>, id: &RowId) {
    if find_row(writer.tables, id).is_none() {
        return;
    }
    match id {
        RowId::Acl(kind, id) => acl::copy(writer, &CopyChange::Delete(*kind, id.clone())),
        RowId::Entry(key) => write_entries(
            writer,
            EntryCommand {
                delete: vec![key.clone()],
                ..Default::default()
            },
        ),
        RowId::Key(key) => kv::replace(writer, key, None),
    }
}

fn write_entries(writer: &mut Writer<'_>, command: EntryCommand) {
    let checked_at = writer.tables.connect.mesh.entries.indexes.all;
    let counts_as_own = deletions_count_as_own(writer);
    super::write_entries(
        writer,
        &EntryCommand {
            checked_at,
            ..command
        },
        counts_as_own,
    );
}

/// Storing another datacenter's configuration entries can delete intentions. Each such deletion is
/// recorded, so that a datacenter that has missed it does not bring the intention back.
///
/// Returns true if the deletion must be recorded as this datacenter's own write, because we track
/// no write of another datacenter that caused it. That is the case when we replicate from an
/// unrelated cluster, and when an operator copies an entry here to resolve a conflict.
fn deletions_count_as_own(writer: &Writer<'_>) -> bool {
    match writer.tables.copies.streams.get(&CopyScope::Entries) {
        // A deleted intention is recorded with the write that caused the deletion, so that we can
        // check whether another datacenter knows of it. We do not track the writes of an unrelated
        // source cluster (`is_foreign`), so a deletion that comes from there counts as our own
        // write.
        Some(stream) => stream.is_foreign,
        // This datacenter does not replicate configuration entries, so an operator must be copying
        // a secondary's entry here to resolve a conflict. That is our own write, so return true.
        //
        // Older versions of Tribune return false here, and all servers must store the same state.
        // So return false until the cluster's log format shows that every server has been upgraded.
        None => writer.tables.system.level >= LEVEL_ADOPTED_DELETIONS,
    }
}
