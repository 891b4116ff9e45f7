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
use crate::{CopyError, Site};

/// All rows of a source that records no lineage.
#[derive(Clone, Debug, Default)]
pub struct EarlierRows {
    pub rows: Vec<CopiedRow>,
    /// What identifies its cluster: when its anonymous token was made, the ids of its roots, or its
    /// own id. Empty if that is unknown.
    pub origins: Vec<String>,
    /// True for keys of a cluster that was restored, which may have a new id.
    pub is_restored: bool,
    pub index: Index,
}

/// True if an earlier version has copied these rows from a cluster with one of these marks.
pub(crate) fn is_origin(view: &View, scope: &CopyScope, source: &str, origins: &[String]) -> bool {
    self::origins(view, scope, source)
        .iter()
        .any(|mark| origins.contains(mark))
}

/// The marks of the cluster from which an earlier version has copied these rows.
pub(crate) fn origins(view: &View, scope: &CopyScope, source: &str) -> Vec<String> {
    match scope {
        CopyScope::Access | CopyScope::Policies => {
            let origin = view.acl().origin().filter(|_| view.has_acl_copies());
            origin
                .map(|created_ms| created_ms.to_string())
                .into_iter()
                .collect::<Vec<_>>()
        }
        CopyScope::Entries => {
            let roots = view.mesh_ca().primary.iter().flat_map(|trust| &trust.roots);
            roots.map(|root| root.id.clone()).collect()
        }
        CopyScope::Keys(prefix) => {
            let record = view.kv().get(&origin_key(source, prefix));
            record
                .map(|row| String::from_utf8_lossy(row.value()).into_owned())
                .into_iter()
                .collect::<Vec<_>>()
        }
    }
}

fn origin_key(source: &str, prefix: &Key) -> Key {
    Key::from(format!("{KEY_ORIGINS}{source}/{prefix}origin").as_str())
}

/// A row here that differs, and what it must become.
struct Change {
    id: RowId,
    old: Option<CopiedRow>,
    new: Option<CopiedRow>,
}

/// The next commands that make the copy equal to the source; none if it is.
///
/// # Errors
/// If they would replace rows that did not come from this source, or the secrets are missing.
pub fn plan(
    site: Site<'_>,
    scope: &CopyScope,
    source: &str,
    answer: &EarlierRows,
) -> Result<Vec<Command>, CopyError> {
    let changes = changes(site, scope, answer)?;
    let is_known = is_origin(site.view, scope, source, &answer.origins);
    let is_restored = answer.is_restored && !origins(site.view, scope, source).is_empty();
    if !is_known && !is_restored {
        let own = changes.iter().filter(|change| is_own(change));
        let own = own.map(|change| change.id.clone()).collect_set();
        if !own.is_empty() {
            return Err(CopyError::OwnRows(own));
        }
    }
    Ok(match scope {
        CopyScope::Access | CopyScope::Policies => access_commands(site, changes),
        CopyScope::Entries => entry_commands(site, changes),
        CopyScope::Keys(prefix) => {
            let key = origin_key(source, prefix);
            let index = site
                .view
                .kv()
                .get(&key)
                .map_or(Index(0), |row| row.modify_index);
            let record = answer.origins.first().filter(|_| !is_known).map(|origin| {
                let set = KvSet {
                    key,
                    value: origin.clone().into(),
                    flags: 0,
                };
                Command::Kv(KvCommand::Cas(set, index))
            });
            record
                .into_iter()
                .chain(key_commands(site, prefix, changes))
                .collect()
        }
    })
}

fn changes(
    site: Site<'_>,
    scope: &CopyScope,
    answer: &EarlierRows,
) -> Result<Vec<Change>, CopyError> {
    let own = site
        .view
        .copied_rows(scope)
        .map(|own| (own.row.id(), (Some(own.row), None)));
    let mut pairs = own.collect_map();
    for row in answer.rows.iter().filter(|row| !has_expired(site, row)) {
        let id = row.id();
        let is_hidden = has_hidden_secret(row);
        if let (CopiedRow::Acl(token), RowId::Acl(AclKind::Token, _)) = (row, &id) {
            let held = site.view.acl().get(AclKind::Token, &token.id);
            let is_wanted = held.map_or(!site.lacks_tokens(), |held| held.is_global());
            if !is_wanted || !token.is_global() {
                continue;
            }
        }
        if is_hidden && !site.lacks_tokens() {
            return Err(CopyError::HiddenSecrets);
        }
        pairs.entry(id).or_default().1 = if is_hidden {
            with_secret(site, row)
        } else {
            Some(row.clone())
        };
    }
    let changes = pairs
        .into_iter()
        .map(|(id, (old, new))| Change { id, old, new });
    let differs = |Change { old, new, .. }: &Change| match (old, new) {
        _ if old.iter().chain(new).any(is_locked) => false,
        (Some(old), Some(new)) => !old.has_content_of(new),
        // A leader of an earlier version keeps it, so it goes with the first copy with lineage.
        (Some(CopiedRow::Acl(old)), None) => {
            let initial = site.settings.initial_management.expose();
            old.token().is_none_or(|it| it.secret.expose() != initial)
        }
        (old, new) => old.is_some() || new.is_some(),
    };
    Ok(changes.filter(differs).collect())
}

/// True if a change loses a row of this datacenter. Both sides have the built-in rows.
fn is_own(change: &Change) -> bool {
    match &change.old {
        Some(CopiedRow::Acl(_)) => change.new.is_none(),
        old => old.is_some(),
    }
}

fn access_commands(site: Site<'_>, changes: Vec<Change>) -> Vec<Command> {
    let changes = changes
        .into_iter()
        .filter_map(|change| match (change.id, change.new) {
            (_, Some(CopiedRow::Acl(row))) => {
                Some(CopyChange::Put(Box::new(AclRow::as_stored(&row))))
            }
            (RowId::Acl(kind, id), _) => Some(CopyChange::Delete(kind, id)),
            _ => None,
        });
    let mut changes = Vec::from_iter(changes);
    // The origin comes first, and a row after those that it links to.
    changes.order_by_key(|change| match change {
        CopyChange::Put(row) => (false, row.id != ANONYMOUS_ID, Some(row.kind())),
        CopyChange::Delete(..) => (true, true, None),
    });
    let mut batches = batches(changes);
    if batches.is_empty() && !site.view.has_acl_copies() {
        batches.push(Vec::new());
    }
    batches
        .into_iter()
        .map(|batch| Command::Acl(AclCommand::Copy(batch)))
        .collect()
}

/// Each command needs the index that the one before has left, so only the first is planned.
fn entry_commands(site: Site<'_>, changes: Vec<Change>) -> Vec<Command> {
    let changes = batches(changes.into_iter().map(|change| (change.id, change.new)));
    let command = |batch: Vec<(RowId, Option<CopiedRow>)>| {
        let checked_at = site.view.entries().indexes.all;
        let mut command = EntryCommand {
            checked_at,
            ..EntryCommand::default()
        };
        for change in batch {
            match change {
                (_, Some(CopiedRow::Entry(row))) => command.put.push(Arc::unwrap_or_clone(row)),
                (RowId::Entry(key), _) => command.delete.push(key),
                _ => {}
            }
        }
        Command::Entries(Box::new(command))
    };
    changes.into_iter().take(1).map(command).collect()
}

fn key_commands(site: Site<'_>, prefix: &Key, changes: Vec<Change>) -> Vec<Command> {
    let key_row = |row: Option<CopiedRow>| match row {
        Some(CopiedRow::Key(row)) => Some(row),
        _ => None::<Arc<KvRow>>,
    };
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
    let commands = |edits| push::commands(site.random, prefix.clone(), edits, None);
    pushes
        .into_iter()
        .flat_map(commands)
        .map(Command::Push)
        .collect()
}
