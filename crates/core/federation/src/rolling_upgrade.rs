//! Replicates rows from another datacenter, the *source*, during a rolling upgrade, while a server
//! on either side is too old to record which writes it has seen. `plan` compares all rows each
//! time, and writes the differences with the commands that earlier versions know.
//!
//! A *scope* is the set of rows that is copied: configuration entries, the keys under a prefix, or
//! ACLs (`Access` with global tokens, `Policies` without). An *origin* identifies the cluster from
//! which rows were copied. For keys it is saved separately. Other scopes read it from their data.
//!
//! Invariant: rows are deleted or replaced only for the cluster that they were copied from. For
//! keys, a restored source is assumed to be that cluster, because a restore may change its id.

use std::sync::Arc;

use tribune_api::push::{PUSH_BYTES_MAX, PUSH_KEYS_MAX};
use tribune_ordering::{CollectOrdered, Order};
use tribune_state::acl::{ANONYMOUS_ID, AclCommand, AclKind, AclRow, CopyChange};
use tribune_state::config_entry::EntryCommand;
use tribune_state::kv::{KvCommand, KvRow, KvSet};
use tribune_state::push::{self, Edit};
use tribune_state::replication::{CopiedRow, CopyScope, KEY_ORIGINS, RowId};
use tribune_state::{Command, Index, Key, View};

use crate::parts::batches;
use crate::plan::{has_expired, has_hidden_secret, is_locked, with_secret};
use crate::{CopyError, ServerContext};

/// All current rows of another datacenter, read with the queries that *earlier* versions of
/// Tribune understand. Those queries return only the rows' content, without the version vectors
/// that normal replication uses.
#[derive(Clone, Debug, Default)]
pub struct EarlierRows {
    pub rows: Vec<CopiedRow>,
    /// Values that identify the cluster from which `rows` were read, or none if they are unknown.
    /// They let us notice if an unrelated cluster has taken its place, before we overwrite our
    /// data. The values are the creation time of the anonymous token when ACLs are replicated, the
    /// ids of the CA roots for configuration entries, and the cluster id for KV entries.
    pub origins: Vec<String>,
    /// True if we are replicating KV entries from a datacenter that was restored from a snapshot. A
    /// restore can change the cluster id, so an unfamiliar id must then be accepted.
    pub is_restored: bool,
    pub index: Index,
}

/// Returns true if the cluster that identifies itself by the values in `reported` is the one from
/// which our rows in `scope` were replicated. The name `source` does not prove that, because the
/// datacenter may have been rebuilt as a new cluster.
pub(crate) fn is_origin(view: &View, scope: &CopyScope, source: &str, reported: &[String]) -> bool {
    origins(view, scope, source)
        .iter()
        .any(|origin| reported.contains(origin))
}

/// Returns the saved values that identify the cluster from which our rows in `scope` were
/// replicated, such as its cluster id or the ids of its CA roots. The list is empty if no value is
/// known.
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

/// Returns the internal KV key that holds the cluster id of `source`, the datacenter from which the
/// keys under `prefix` are replicated.
fn origin_key(source: &str, prefix: &Key) -> Key {
    Key::from(format!("{KEY_ORIGINS}{source}/{prefix}origin").as_str())
}

/// A row that replication must change.
struct Change {
    id: RowId,
    /// The local row, if there is one.
    old: Option<CopiedRow>,
    /// The new content of the local row, or `None` if the local row must be deleted.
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
    let changes = differing_rows(context, scope, answer)?;
    let is_same_cluster = is_origin(context.view, scope, source, &answer.origins);
    // An unrelated cluster must not overwrite our rows, but a snapshot restore can change a
    // cluster's id. So a restored source that we have replicated from before counts as the same
    // cluster. This accepts a small risk, so that replication survives a legitimate restore.
    let has_copied_before = || !origins(context.view, scope, source).is_empty();
    let may_have_new_id = answer.is_restored && has_copied_before();
    if !is_same_cluster && !may_have_new_id {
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
            if !is_same_cluster && let Some(origin) = answer.origins.first() {
                commands.push(record_origin(context, source, prefix, origin));
            }
            commands.extend(key_commands(context, prefix, changes));
            commands
        }
    })
}

/// Returns a KV write that saves `origin`, the cluster id of the datacenter `source`. With it, we
/// can later tell whether the keys under `prefix` still come from the same cluster.
fn record_origin(context: ServerContext<'_>, source: &str, prefix: &Key, origin: &str) -> Command {
    let key = origin_key(source, prefix);
    let index = context
        .view
        .kv()
        .get(&key)
        .map_or(Index::ABSENT, |row| row.modify_index);
    let set = KvSet {
        key,
        value: origin.to_owned().into(),
        flags: 0,
    };
    Command::Kv(KvCommand::Cas(set, index))
}

/// Compares all local rows in `scope` with the source datacenter's rows in `answer`, and returns
/// those that differ. Each row passes three stages:
/// 1. `should_copy` drops the source's rows that are not wanted here.
/// 2. `row_to_store` fills in a token's hidden secret.
/// 3. `must_apply` drops rows that are equal, or that must stay as they are.
fn differing_rows(
    context: ServerContext<'_>,
    scope: &CopyScope,
    answer: &EarlierRows,
) -> Result<Vec<Change>, CopyError> {
    // Maps each id to the local row and the source's row.
    let mut old_and_new = context
        .view
        .copied_rows(scope)
        .map(|local| (local.row.id(), (Some(local.row), None)))
        .collect_map();
    // A row that is filtered out counts as missing in the source, so our copy of it is deleted.
    for row in answer.rows.iter().filter(|row| should_copy(context, row)) {
        let (_, new) = old_and_new.entry(row.id()).or_default();
        *new = row_to_store(context, row)?;
    }

    let changes = old_and_new
        .into_iter()
        .map(|(id, (old, new))| Change { id, old, new });
    Ok(changes
        .filter(|change| must_apply(context, change))
        .collect())
}

/// Returns true unless the source's `row` has expired, or is a token that we do not replicate.
fn should_copy(context: ServerContext<'_>, row: &CopiedRow) -> bool {
    if has_expired(context, row) {
        return false;
    }
    match row {
        CopiedRow::Acl(token) if token.kind() == AclKind::Token => {
            should_copy_token(context, token)
        }
        _ => true,
    }
}

/// Returns the source's `row` as we must store it. If the source has hidden a token's secret, the
/// secret comes from our token with the same accessor id. If the source has reused that id for a
/// different token, the result is `None`, and ours is deleted.
///
/// # Errors
/// Fails if a secret is hidden while token replication is on, since no new token could be stored.
fn row_to_store(
    context: ServerContext<'_>,
    row: &CopiedRow,
) -> Result<Option<CopiedRow>, CopyError> {
    if !has_hidden_secret(row) {
        return Ok(Some(row.clone()));
    }
    if is_token_replication_on(context) {
        return Err(CopyError::HiddenSecrets);
    }
    Ok(with_secret(context, row))
}

fn is_token_replication_on(context: ServerContext<'_>) -> bool {
    !context.lacks_tokens()
}

/// Returns true if `token`, which was read from the source datacenter, should be stored in this
/// one. It must be a global token, and must not have the same id as one of our datacenter-local
/// tokens.
fn should_copy_token(context: ServerContext<'_>, token: &AclRow) -> bool {
    let is_wanted = match context.view.acl().get(AclKind::Token, &token.id) {
        Some(stored) => stored.is_global(),
        None => is_token_replication_on(context),
    };
    is_wanted && token.is_global()
}

/// Returns true if the local row (`change.old`) must be updated to match the row in the datacenter
/// that we replicate from (`change.new`). Locks are not replicated, so a key is skipped while a
/// session holds it in either datacenter.
fn must_apply(context: ServerContext<'_>, change: &Change) -> bool {
    let old = change.old.as_ref();
    let new = change.new.as_ref();
    if old.is_some_and(is_locked) || new.is_some_and(is_locked) {
        return false;
    }
    match (old, new) {
        (Some(old), Some(new)) => !old.has_content_of(new),
        // Do not delete this datacenter's `initial_management` token just because the source
        // datacenter lacks it. Older versions of Tribune keep that token too. It is deleted only
        // once the servers have all been upgraded.
        (Some(CopiedRow::Acl(old)), None) => {
            let initial_secret = context.settings.initial_management.expose();
            old.token()
                .is_none_or(|token| token.secret.expose() != initial_secret)
        }
        (old, new) => old.is_some() || new.is_some(),
    }
}

/// Returns true if `change` would destroy data that is stored in this datacenter. Replication
/// refuses such a change if it comes from a cluster other than the one that our rows were
/// replicated from.
///
/// Overwriting an ACL row does not count. A row is overwritten only if both clusters use the same
/// id for it. Between unrelated clusters, that normally happens only for built-in rows, such as the
/// anonymous token, which replication is meant to replace.
fn loses_local_row(change: &Change) -> bool {
    match &change.old {
        Some(CopiedRow::Acl(_)) => change.new.is_none(),
        old => old.is_some(),
    }
}

/// The order in which changes to ACL rows are applied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CopyOrder {
    /// The anonymous token is written first, because its creation time identifies the cluster that
    /// our rows came from. If replication were interrupted before this token, the next attempt
    /// would take the source for an unrelated cluster, and refuse its deletions.
    AnonymousToken,
    /// Any replicated ACL row other than the anonymous token. These rows are sorted by `AclKind`,
    /// so that a policy is stored before the roles and tokens that refer to it.
    OtherRow(AclKind),
    Deletion,
}

/// Returns the commands that apply `changes` to tokens, policies and other ACL rows.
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
    changes.order_by_key(|change| match change {
        CopyChange::Put(row) if row.id == ANONYMOUS_ID => CopyOrder::AnonymousToken,
        CopyChange::Put(row) => CopyOrder::OtherRow(row.kind()),
        CopyChange::Delete(..) => CopyOrder::Deletion,
    });
    let mut batches = batches(changes);
    if batches.is_empty() && !context.view.has_acl_copies() {
        // Nothing differs, but send an empty `AclCommand::Copy` anyway. Applying it records that
        // this datacenter has replicated the source's ACLs.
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

/// Returns the commands that apply `changes` to the keys under `prefix`, as bulk writes (pushes).
fn key_commands(context: ServerContext<'_>, prefix: &Key, changes: Vec<Change>) -> Vec<Command> {
    let commands_of = |edits| {
        let rollout_plan = None;
        push::commands(context.random, prefix.clone(), edits, rollout_plan)
    };
    split_into_pushes(changes)
        .into_iter()
        .flat_map(commands_of)
        .map(Command::Push)
        .collect()
}

/// Converts `changes` into KV edits, in groups that each fit the size limits of one push (an atomic
/// write of many keys).
fn split_into_pushes(changes: Vec<Change>) -> Vec<Vec<Edit>> {
    let mut pushes = Vec::<Vec<Edit>>::new();
    let mut push_bytes = 0;
    for edit in changes.into_iter().filter_map(key_edit) {
        let edit_bytes = edit.row.key().len() + edit.row.value().len();
        push_bytes += edit_bytes;
        match pushes.last_mut() {
            Some(push) if push_bytes <= PUSH_BYTES_MAX && push.len() < PUSH_KEYS_MAX => {
                push.push(edit);
            }
            _ => {
                pushes.push(vec![edit]);
                push_bytes = edit_bytes;
            }
        }
    }
    pushes
}

/// Converts `change` into a check-and-set write or deletion of a key. It applies only if the local
/// key has not been modified since `change` was computed.
fn key_edit(change: Change) -> Option<Edit> {
    let old = key_row(change.old);
    let new = key_row(change.new);
    let expected = Some(old.as_ref().map_or(Index::ABSENT, |old| old.modify_index));
    Some(Edit {
        is_delete: new.is_none(),
        row: new.or(old)?,
        expected,
    })
}

fn key_row(row: Option<CopiedRow>) -> Option<Arc<KvRow>> {
    match row {
        Some(CopiedRow::Key(row)) => Some(row),
        _ => None,
    }
}
