//! Refuses writes of copied rows. It runs when an entry is applied, because a write may have been
//! admitted just before its datacenter gave the rows up.

use super::{CopiedRow, CopyCommand, CopyScope, CopyTables, RowFamily, RowId};
use crate::acl::AclCommand;
use crate::backup::{BackupCommand, RestoreScope};
use crate::history::{HistoryCommand, KeyOrPrefix};
use crate::kv::{KvCommand, KvTables};
use crate::push::PushCommand;
use crate::store::Tables;
use crate::txn::{KvOp, TxnOp, TxnOutcome};
use crate::{Command, Key, Outcome, Refusal};

/// The outcome of a write that this datacenter must not apply.
pub(crate) fn refusal(tables: &Tables, command: &Command) -> Option<Outcome> {
    let copies = &*tables.copies;
    if copies.streams.is_empty() {
        return None;
    }
    let not_owner = |scope| {
        let source = copies.guarded(&scope)?.settings.source.clone();
        Some(Outcome::Refused(Refusal::NotOwner(source)))
    };
    match command {
        Command::Acl(AclCommand::BuiltIn(row)) if row.is_global() => {
            not_owner(CopyScope::Access).filter(|_| tables.acl.is_initialized())
        }
        Command::Acl(AclCommand::Delete(kind, id))
            if copies.is_only_here(&RowId::acl(*kind, id)) =>
        {
            None
        }
        Command::Acl(AclCommand::Copy(_) | AclCommand::Bootstrap { .. }) => {
            not_owner(CopyScope::Access)
        }
        Command::Acl(command) if command.is_global(&tables.acl) => not_owner(CopyScope::Access),
        Command::Entries(command) => {
            let keys = command
                .put
                .iter()
                .map(|row| row.key())
                .chain(command.delete.clone());
            let is_settling = keys
                .map(RowId::Entry)
                .all(|id| copies.conflict(&id).is_some());
            not_owner(CopyScope::Entries).filter(|_| !is_settling)
        }
        Command::Copies(command) => refuse_adoption(copies, command),
        _ => {
            let mut guarded = copies.streams.keys().filter_map(|scope| match scope {
                CopyScope::Keys(prefix) => Some((prefix, copies.guarded(scope)?)),
                _ => None,
            });
            guarded.find_map(|(prefix, stream)| {
                let is_own = |id: &RowId| copies.is_only_here(id);
                refuse_copied_keys(
                    &tables.kv,
                    command,
                    prefix,
                    &stream.settings.source,
                    &is_own,
                )
            })
        }
    }
}

fn refuse_adoption(copies: &CopyTables, command: &CopyCommand) -> Option<Outcome> {
    let CopyCommand::Adopt { put, delete } = command else {
        return None;
    };
    let mut ids = put.iter().map(CopiedRow::id).chain(delete.iter().cloned());
    let (scope, stream) = ids.find_map(|id| copies.streams.iter().find(|(it, _)| it.has(&id)))?;
    let source = stream.settings.source.clone();
    Some(Outcome::Refused(match scope.family() {
        RowFamily::Keys => Refusal::Conflict(format!("it copies these keys from {source}")),
        _ => Refusal::NotOwner(source),
    }))
}

/// The outcome of a write that would change the keys of a copied prefix. `is_own` is true for the
/// keys that the source never had: they may be deleted.
pub fn refuse_copied_keys(
    kv: &KvTables,
    command: &Command,
    prefix: &Key,
    source: &str,
    is_own: &dyn Fn(&RowId) -> bool,
) -> Option<Outcome> {
    let is_copied = |key: &[u8]| key.starts_with(&prefix.0);
    let may_delete = |key: &[u8]| !is_copied(key) || is_own(&RowId::Key(key.into()));
    let may_write = |command: &KvCommand| match command {
        // A lock from before the copying began must be able to end.
        KvCommand::Unlock(..) => true,
        KvCommand::Delete(key) | KvCommand::DeleteCas(key, _) => may_delete(&key.0),
        KvCommand::DeleteTree(tree) if KeyOrPrefix::prefix(tree.clone()).overlaps(prefix) => {
            let mut rows = kv.under(tree.max(prefix)).peekable();
            (rows.peek().is_some() || !is_copied(&tree.0)) && rows.all(|row| may_delete(row.key()))
        }
        command => !is_copied(&command.key().0),
    };
    let why = || {
        format!(
            "{prefix} is copied from datacenter {source}: write it there (-datacenter={source})"
        )
    };
    let is_allowed = match command {
        Command::Kv(command) => may_write(command),
        Command::Txn(txn) => {
            let is_refused =
                |op: &TxnOp| matches!(op, TxnOp::Kv(KvOp::Write(write)) if !may_write(write));
            let errors = vec![(txn.ops.iter().position(is_refused)?, why())];
            return Some(Outcome::Txn(
                TxnOutcome {
                    errors,
                    ..TxnOutcome::default()
                }
                .into(),
            ));
        }
        Command::Push(
            PushCommand::Part { edits, .. }
            | PushCommand::Finish { edits, .. }
            | PushCommand::FinishIf { edits, .. },
        ) => edits.iter().all(|edit| {
            if edit.is_delete {
                may_delete(edit.row.key())
            } else {
                !is_copied(edit.row.key())
            }
        }),
        Command::History(HistoryCommand::Undo { target, .. }) => !target.overlaps(prefix),
        Command::Backup(BackupCommand::Finish {
            scope: RestoreScope::Keys(restored),
            ..
        }) => !KeyOrPrefix::prefix(restored.clone()).overlaps(prefix),
        _ => true,
    };
    (!is_allowed).then(|| Outcome::Refused(Refusal::Conflict(why())))
}
