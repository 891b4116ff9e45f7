//! Copying during a rolling upgrade, while a server on either side records no lineage. All rows are
//! compared each time, and written with the commands that earlier versions know.
//!
//! Invariant: rows are deleted or replaced only for the cluster that they were copied from.

use std::sync::Arc;

use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_ordering::{CollectOrdered, Order};
use tribune_state::acl::{ANONYMOUS_ID, AclCommand, AclKind, AclRow, CopyChange};
use tribune_state::config_entry::EntryCommand;
use tribune_state::copies::{CopiedRow, CopyScope, KEY_ORIGINS, RowId};
use tribune_state::kv::{KvCommand, KvRow, KvSet};
use tribune_state::push::{self, Edit};
use tribune_state::{Command, Index, Key, View};

use crate::parts::batches;
use crate::plan::{has_expired, has_hidden_secret, is_locked, with_secret};
use crate::{CopyError, ServerContext};

/// All replicated rows of another datacenter, read with the queries that older versions of Tribune
/// understand. The rows come without any write history.
#[derive(Clone, Debug, Default)]
pub struct EarlierRows {
    pub rows: Vec<CopiedRow>,
    /// The values that identify the cluster which sent the rows, or none if they are unknown. For
    /// ACLs this is the creation time of its anonymous token, for configuration entries the ids of
    /// its CA roots, and for keys its cluster id.
    pub origins: Vec<String>,
    /// True if `rows` are KV entries, and the cluster that sent them was restored from a snapshot.
    /// A restore may have changed the cluster's id.
    pub is_restored: bool,
    pub index: Index,
}

/// Returns true if one of the identifiers in `origins` matches the cluster from which the rows in
/// `scope` were replicated before write history was recorded.
pub(crate) fn is_origin(view: &View, scope: &CopyScope, source: &str, origins: &[String]) -> bool {
    self::origins(view, scope, source)
        .iter()
        .any(|origin| origins.contains(origin))
}

/// Returns the identifiers of the cluster from which the rows in `scope` were replicated by the
/// method of older Tribune versions, which records no write history. The list is empty if that
/// never happened.
pub(crate) fn origins(view: &View, scope: &CopyScope, source: &str) -> Vec<String> {
    match scope {
        CopyScope::Access | CopyScope::Policies => match view.acl().origin() {
            Some(created_ms) if view.has_acl_copies() => vec![created_ms.to_string()],
            _ => Vec::new(),
        },
        CopyScope::Entries => {
            let roots = view.mesh_ca().primary.iter().flat_map(|trust| &trust.roots);
            roots.map(|root| root.id.clone()).collect()
        }
        CopyScope::Keys(prefix) => match view.kv().get(&origin_key(source, prefix)) {
            Some(record) => vec![String::from_utf8_lossy(record.value()).into_owned()],
            None => Vec::new(),
        },
    }
}

fn origin_key(source: &str, prefix: &Key) -> Key {
    Key::from(format!("{KEY_ORIGINS}{source}/{prefix}origin").as_str())
}

/// A row that replication must change: `old` is the local row, and `new` is what it must become.
struct Change {
    id: RowId,
    old: Option<CopiedRow>,
    new: Option<CopiedRow>,
}

/// Returns the next commands that make the local rows equal to `answer`, the rows read from the
/// datacenter `source`. The list is empty if they are already equal.
///
/// # Errors
/// Fails if the commands would replace rows that did not come from that datacenter, or if `answer`
/// hides the secrets of tokens.
pub fn plan(
    context: ServerContext<'_>,
    scope: &CopyScope,
    source: &str,
    answer: &EarlierRows,
) -> Result<Vec<Command>, CopyError> {
    let changes = changes(context, scope, answer)?;
    let is_known = is_origin(context.view, scope, source, &answer.origins);
    let is_restored = answer.is_restored && !origins(context.view, scope, source).is_empty();
    if !is_known && !is_restored {
        let lost_rows = changes
            .iter()
            .filter(|change| loses_local_row(change))
            .map(|change| change.id.clone())
            .collect_set();
        if !lost_rows.is_empty() {
            return Err(CopyError::OwnRows(lost_rows));
        }
    }

    Ok(match scope {
        CopyScope::Access | CopyScope::Policies => access_commands(context, changes),
        CopyScope::Entries => entry_commands(context, changes),
        CopyScope::Keys(prefix) => {
            let mut commands = Vec::new();
            if !is_known && let Some(origin) = answer.origins.first() {
                commands.push(record_origin(context, source, prefix, origin));
            }
            commands.extend(key_commands(context, prefix, changes));
            commands
        }
    })
}

/// Returns the write that records from which cluster the keys under `prefix` are copied.
fn record_origin(context: ServerContext<'_>, source: &str, prefix: &Key, origin: &str) -> Command {
    let key = origin_key(source, prefix);
    let index = context
        .view
        .kv()
        .get(&key)
        .map_or(Index(0), |row| row.modify_index);
    let set = KvSet {
        key,
        value: origin.to_owned().into(),
        flags: 0,
    };
    Command::Kv(KvCommand::Cas(set, index))
}

/// Compares all local rows in `scope` with the other datacenter's rows in `answer`, and returns
/// those that differ.
fn changes(
    context: ServerContext<'_>,
    scope: &CopyScope,
    answer: &EarlierRows,
) -> Result<Vec<Change>, CopyError> {
    let mut pairs = context
        .view
        .copied_rows(scope)
        .map(|local| (local.row.id(), (Some(local.row), None)))
        .collect_map();
    for row in answer.rows.iter().filter(|row| !has_expired(context, row)) {
        let id = row.id();
        let is_hidden = has_hidden_secret(row);
        if let (CopiedRow::Acl(token), RowId::Acl(AclKind::Token, _)) = (row, &id) {
            let held = context.view.acl().get(AclKind::Token, &token.id);
            let is_wanted = held.map_or(!context.lacks_tokens(), |held| held.is_global());
            if !is_wanted || !token.is_global() {
                continue;
            }
        }
        if is_hidden && !context.lacks_tokens() {
            return Err(CopyError::HiddenSecrets);
        }
        let (_, new) = pairs.entry(id).or_default();
        *new = if is_hidden {
            with_secret(context, row)
        } else {
            Some(row.clone())
        };
    }

    let changes = pairs
        .into_iter()
        .map(|(id, (old, new))| Change { id, old, new });
    Ok(changes
        .filter(|change| must_apply(context, change))
        .collect())
}

fn must_apply(context: ServerContext<'_>, change: &Change) -> bool {
    let old = change.old.as_ref();
    let new = change.new.as_ref();
    if old.is_some_and(is_locked) || new.is_some_and(is_locked) {
        return false;
    }
    match (old, new) {
        (Some(old), Some(new)) => !old.has_content_of(new),
        // Do not delete this datacenter's `initial_management` token yet, because a leader that
        // runs an older version of Tribune would keep it anyway. Normal replication deletes it
        // after the upgrade.
        (Some(CopiedRow::Acl(old)), None) => {
            let initial = context.settings.initial_management.expose();
            old.token()
                .is_none_or(|token| token.secret.expose() != initial)
        }
        (old, new) => old.is_some() || new.is_some(),
    }
}

/// Returns true if `change` deletes or overwrites an existing local row. Overwriting an ACL row
/// does not count, because every datacenter starts with its own version of the built-in ACL rows.
fn loses_local_row(change: &Change) -> bool {
    match &change.old {
        Some(CopiedRow::Acl(_)) => change.new.is_none(),
        old => old.is_some(),
    }
}

fn access_commands(context: ServerContext<'_>, changes: Vec<Change>) -> Vec<Command> {
    let changes = changes
        .into_iter()
        .filter_map(|change| match (change.id, change.new) {
            (_, Some(CopiedRow::Acl(row))) => {
                Some(CopyChange::Put(Box::new(AclRow::as_stored(&row))))
            }
            (RowId::Acl(kind, id), _) => Some(CopyChange::Delete(kind, id)),
            _ => None,
        });
    let mut changes: Vec<_> = changes.collect();
    // The anonymous token comes first, because its creation time is how we later recognize the
    // cluster that these rows came from. Every other row comes after the rows that it links to, and
    // deletions come last.
    changes.order_by_key(|change| match change {
        CopyChange::Put(row) => (false, row.id != ANONYMOUS_ID, Some(row.kind())),
        CopyChange::Delete(..) => (true, true, None),
    });
    let mut batches = batches(changes);
    if batches.is_empty() && !context.view.has_acl_copies() {
        batches.push(Vec::new());
    }
    batches
        .into_iter()
        .map(|batch| Command::Acl(AclCommand::Copy(batch)))
        .collect()
}

/// Returns the command for the first batch of changed configuration entries. Each command contains
/// the current index of the entries table as a precondition, so the next one can be built only
/// after this one is applied.
fn entry_commands(context: ServerContext<'_>, changes: Vec<Change>) -> Vec<Command> {
    let batches = batches(changes.into_iter().map(|change| (change.id, change.new)));
    let Some(first_batch) = batches.into_iter().next() else {
        return Vec::new();
    };

    let mut command = EntryCommand {
        checked_at: context.view.entries().indexes.all,
        ..EntryCommand::default()
    };
    for change in first_batch {
        match change {
            (_, Some(CopiedRow::Entry(row))) => command.put.push(Arc::unwrap_or_clone(row)),
            (RowId::Entry(key), _) => command.delete.push(key),
            _ => {}
        }
    }
    vec![Command::Entries(Box::new(command))]
}

fn key_commands(context: ServerContext<'_>, prefix: &Key, changes: Vec<Change>) -> Vec<Command> {
    let edits = changes.into_iter().filter_map(|change| {
        let old = key_row(change.old);
        let new = key_row(change.new);
        let expected = Some(old.as_ref().map_or(Index(0), |old| old.modify_index));
        Some(Edit {
            is_delete: new.is_none(),
            row: new.or(old)?,
            expected,
        })
    });

    let mut pushes = Vec::<Vec<Edit>>::new();
    let mut bytes = 0;
    for edit in edits {
        let size = edit.row.key().len() + edit.row.value().len();
        bytes += size;
        match pushes.last_mut() {
            Some(push) if bytes <= PUSH_BYTES_MAX && push.len() < PUSH_KEYS_MAX => push.push(edit),
            _ => {
                pushes.push(vec![edit]);
                bytes = size;
            }
        }
    }
    let commands = |edits| push::commands(context.random, prefix.clone(), edits, None);
    pushes
        .into_iter()
        .flat_map(commands)
        .map(Command::Push)
        .collect()
}

fn key_row(row: Option<CopiedRow>) -> Option<Arc<KvRow>> {
    match row {
        Some(CopiedRow::Key(row)) => Some(row),
        _ => None,
    }
}
