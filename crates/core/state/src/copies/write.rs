//! The writes of copying. Each names the state that it was planned for, so any server may send it,
//! and one that arrives late changes nothing.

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
use crate::level::{LEVEL_DELETIONS, LEVEL_EXPIRY};
use crate::push::rules::require_no_rollout;
use crate::store::Writer;
use crate::{Event, Index, Outcome, Refusal, Rights, history, kv};

/// The outcome says whether its condition held. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum CopyCommand {
    Arrange(Arrangement),
    /// A server reports its `primary_datacenter`.
    Configured {
        raft_id: u64,
        primary: String,
    },
    Store(PlanPart),
    /// Stores a token that the source had at a position, unless the stream has passed that.
    Token(VersionedRow, EpochIndex),
    /// The owner takes over the rows of a copy, and its deletions, as new writes.
    Adopt {
        put: Vec<CopiedRow>,
        delete: Vec<RowId>,
    },
    /// A client has deleted an intention that the owner lacks, and a copy may have.
    DeleteIntention(IntentionId),
    /// A new leader begins its epoch.
    BeginEpoch {
        random: u64,
        first_index: Index,
    },
}

/// Sets the ownership and the streams in one step, so that no write falls between two owners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Arrangement {
    pub checked_at: Index,
    pub ownership: Option<Ownership>,
    pub streams: BTreeMap<CopyScope, StreamSettings>,
}

/// One entry of a plan. The first needs the stream's revision, and each other the part before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct PlanPart {
    pub scope: CopyScope,
    pub revision: Index,
    /// The random id of the plan.
    pub plan: u64,
    pub number: u64,
    pub changes: Vec<RowChange>,
    pub end: PartEnd,
}

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PartEnd {
    /// The changes wait for the next part's changes.
    Hold,
    /// They take effect. If no part follows, the stream compares all rows.
    Apply,
    Finish(CopyProgress),
}

/// What a stream knows once it has stored an answer of its source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct CopyProgress {
    pub cursor: Option<EpochIndex>,
    /// None for a source without a shared history.
    pub learned: Option<Lineage>,
    pub upstream: Vec<String>,
}

/// # Errors
/// If the caller is not a server, or may not write each row that is adopted.
pub(crate) fn admit(rights: &Rights, command: &CopyCommand) -> Result<(), Denial> {
    let CopyCommand::Adopt { put, delete } = command else {
        return Err(Denial::ServersOnly);
    };
    rights.require(Resource::Operator.write(""))?;
    put.iter()
        .map(CopiedRow::id)
        .chain(delete.iter().cloned())
        .try_for_each(|id| match &id {
            RowId::Acl(..) => rights.require(Resource::Acl.write("")),
            RowId::Entry(key) => kind::need(&key.kind, &key.name, Access::Write)
                .map_or(Ok(()), |need| rights.require(need)),
            RowId::Key(key) => rights.require(Resource::Key.write(key)),
        })
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &CopyCommand) -> Outcome {
    Outcome::Flag(match command {
        CopyCommand::Arrange(arrangement) => arrange(writer, arrangement),
        CopyCommand::Configured { raft_id, primary } => {
            let servers = writer.tables.members.servers.clone();
            let configured = &mut tables(writer).configured;
            configured.retain(|raft_id, _| servers.contains_key(raft_id));
            configured.insert(*raft_id, primary.clone());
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
            return adopted.map_or_else(Outcome::Refused, |()| Outcome::Flag(true));
        }
    })
}

fn tables<'a>(writer: &'a mut Writer<'_>) -> &'a mut CopyTables {
    Arc::make_mut(&mut writer.tables.copies)
}

fn begin_epochs(writer: &mut Writer<'_>, random: u64, first_index: Index) {
    for family in RowFamily::ALL {
        tables(writer)
            .lines
            .of_mut(family)
            .epochs
            .begin_for_leader(random, first_index);
    }
    writer.events.push(Event::Copies);
}

fn arrange(writer: &mut Writer<'_>, arrangement: &Arrangement) -> bool {
    if writer.tables.copies.arranged_at != arrangement.checked_at {
        return false;
    }
    let index = writer.index;
    let tables = tables(writer);
    let configured = |ownership: &Option<Ownership>| Some(ownership.as_ref()?.configured.clone());
    if configured(&tables.ownership) != configured(&arrangement.ownership) {
        tables.configured.clear();
    }
    tables.ownership.clone_from(&arrangement.ownership);
    tables.arranged_at = index;
    for (scope, stream) in std::mem::take(&mut tables.streams) {
        match arrangement.streams.get(&scope) {
            Some(settings) if *settings == stream.settings => {
                tables.streams.insert(scope, stream);
                continue;
            }
            Some(_) => {}
            // It owns these rows now, so it answers for those that it has written meanwhile.
            None => {
                tables.lines.of_mut(scope.family()).log.last = index;
                tables.forget_conflicts(&scope);
            }
        }
        tables.staged.remove(&scope);
    }
    for (scope, settings) in &arrangement.streams {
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
    writer.events.push(Event::Copies);
    true
}

fn store_part(writer: &mut Writer<'_>, part: &PlanPart) -> bool {
    let PlanPart {
        scope,
        revision,
        plan,
        number,
        changes,
        end,
    } = part;
    let is_next = |stream: &Stream| match number {
        0 => stream.revision == *revision,
        _ => stream.next_part == Some((*plan, *number)),
    };
    if !writer.tables.copies.streams.get(scope).is_some_and(is_next) {
        return false;
    }
    let mut all = tables(writer)
        .staged
        .remove(scope)
        .filter(|_| *number > 0)
        .unwrap_or_default();
    match end {
        PartEnd::Hold => {
            for change in changes {
                all.push_back(change.clone());
            }
            tables(writer).staged.insert(scope.clone(), all);
        }
        PartEnd::Apply => store(writer, scope, all.iter().chain(changes), None),
        PartEnd::Finish(progress) => {
            store(writer, scope, all.iter().chain(changes), Some(progress))
        }
    }
    let index = writer.index;
    if let Some(stream) = tables(writer).streams.get_mut(scope) {
        stream.revision = index;
        stream.next_part = Some((*plan, number + 1));
    }
    true
}

fn store<'a>(
    writer: &mut Writer<'_>,
    scope: &CopyScope,
    changes: impl Iterator<Item = &'a RowChange>,
    progress: Option<&CopyProgress>,
) {
    let index = writer.index;
    let mut has_changed = false;
    let learned = progress.and_then(|progress| progress.learned.as_ref());
    if let Some(stream) = tables(writer).streams.get_mut(scope) {
        stream.lose_cursor(index);
        if let Some(progress) = progress {
            stream.cursor = progress.cursor;
            stream.is_foreign = learned.is_none();
            stream.upstream.clone_from(&progress.upstream);
        }
    }
    for change in changes {
        has_changed = true;
        change_row(writer, change);
    }
    // With the mark and no lineage, its own rows would pass for copies of an earlier version.
    let needs_lineage = writer.tables.system.level >= LEVEL_DELETIONS;
    if *scope == CopyScope::Access && learned.is_some_and(|it| !needs_lineage || !it.is_empty()) {
        acl::mark_as_copy(writer);
    }
    let folds_epochs = writer.tables.system.level >= LEVEL_EXPIRY;
    let tables = tables(writer);
    let before = tables.learned.clone();
    learned
        .iter()
        .for_each(|learned| tables.learned.merge(learned));
    if folds_epochs {
        tables.learned.forget_folded_epochs();
    }
    // Its log lacks these changes, so whoever copies from here must compare all rows.
    if scope.family() != RowFamily::Keys && (has_changed || before != tables.learned) {
        tables.lines.of_mut(scope.family()).log.floor = index;
        writer.events.push(Event::Copies);
    }
}

fn store_token(writer: &mut Writer<'_>, token: &VersionedRow, position: EpochIndex) -> bool {
    let index = writer.index;
    let Some(stream) = tables(writer).streams.get_mut(&CopyScope::Access) else {
        return false;
    };
    // The stream must have its policies, and must still be able to bring its deletion.
    let is_open = |cursor: EpochIndex| cursor.epoch == position.epoch && cursor <= position;
    if stream.is_foreign || !stream.cursor.is_some_and(is_open) {
        return false;
    }
    stream.revision = index;
    stream.next_part = None;
    change_row(writer, &RowChange::Put(token.row.clone(), token.version));
    tables(writer).lines.of_mut(RowFamily::Access).log.floor = index;
    writer.events.push(Event::Copies);
    true
}

fn change_row(writer: &mut Writer<'_>, change: &RowChange) {
    let index = writer.index;
    let (id, version) = match change {
        RowChange::Conflict(id, conflict) => {
            let conflicts = &mut tables(writer).conflicts;
            match conflict {
                Some(conflict) => conflicts.insert(id.clone(), conflict.clone()),
                None => conflicts.remove(id),
            };
            return;
        }
        RowChange::Confirm(id, version) => (id.clone(), Some(*version)),
        RowChange::Put(row, version) => {
            put(writer, row);
            (row.id(), Some(*version))
        }
        RowChange::Merge(row, version) => {
            put(writer, row);
            let changed = writer.tables.copies.own_write(row.id().family(), index);
            (
                row.id(),
                Some(RowVersion {
                    changed,
                    ..*version
                }),
            )
        }
        RowChange::Delete(id) => {
            delete(writer, id);
            (id.clone(), None)
        }
    };
    let tables = tables(writer);
    tables.lines.of_mut(id.family()).log.rows.remove(&id);
    match version {
        Some(version) => drop(tables.versions.insert(id, (version, index))),
        None => drop(tables.versions.remove(&id)),
    }
}

/// Deletions come first, because a row may take the name of a deleted one.
fn adopt(writer: &mut Writer<'_>, rows: &[CopiedRow], ids: &[RowId]) -> Result<(), Refusal> {
    for id in ids.iter().cloned().chain(rows.iter().map(CopiedRow::id)) {
        if let RowId::Key(key) = id {
            require_no_rollout(writer.tables, &history::KeyOrPrefix::key(key))?;
        }
    }
    ids.iter().for_each(|id| delete(writer, id));
    // A row that comes later gives its name up, so two can swap theirs.
    let mut later: SortedSet<RowId> = rows.iter().map(CopiedRow::id).collect();
    for row in rows {
        later.remove(&row.id());
        if let CopiedRow::Acl(row) = row
            && row.kind() != AclKind::Token
            && let Some(rival) = writer.tables.acl.rival(row)
            && !later.contains(&RowId::acl(rival.kind(), &rival.id))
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
    match id {
        _ if find_row(writer.tables, id).is_none() => {}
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
    // No lineage has the deletions of a foreign source, so they count as this datacenter's.
    let stream = writer.tables.copies.streams.get(&CopyScope::Entries);
    let is_own = stream.is_some_and(|stream| stream.is_foreign);
    super::write_entries(
        writer,
        &EntryCommand {
            checked_at,
            ..command
        },
        is_own,
    );
}
