//! Writes of tokens, policies, roles, auth methods and binding rules. Each command brings its own
//! ids and secrets, drawn from the operating system's random number generator. The replica's
//! generator is not suitable for secrets, because its output follows from a seed.
//!
//! A row is one such ACL object. A global row belongs to the primary datacenter, and the other
//! datacenters hold copies of it. Each change to one is listed in `writer.global_rows`, so that it
//! is replicated. To bootstrap is to create the first management token, which is allowed only once.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::error::AclWriteError;
use super::templates::{self, MANAGEMENT_ID, READ_ONLY_ID};
use super::{
    ANONYMOUS_ID, AclKind, AclRow, AclSettings, AclTables, Caller, Credential, Details, Grant,
    TokenDetails, validate,
};
use crate::replication::{CopyScope, RowId, note_deleted_method, queue_revocations};
use crate::store::Writer;
use crate::{Event, Index, Outcome, Refusal, age_clock};

/// The maximum number of expired tokens that one log entry removes.
const EXPIRED_PER_ENTRY_MAX: usize = 4096;

/// The value of `indexes.bootstrap` while anybody may still create the first management token.
const NOT_BOOTSTRAPPED: Index = Index(0);

/// A write of ACL data. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum AclCommand {
    Create(Box<AclRow>),
    Update(Box<AclRow>),
    /// Deletes a row by id; the outcome says whether the row existed. Deleting an auth method also
    /// deletes its binding rules and the tokens that it created.
    Delete(AclKind, String),
    /// Creates the first management token.
    Bootstrap {
        accessor: String,
        secret: Credential,
    },
    /// Allows one more bootstrap, provided that the last bootstrap happened at this index.
    AllowBootstrap(Index),
    /// Writes a built-in row that a server has generated, unless the row already exists.
    BuiltIn(Box<AclRow>),
    RemoveExpired,
    /// Applies changes to the ACL rows that this datacenter replicates from the primary datacenter.
    /// This command is used only while either datacenter still writes an older data format, which
    /// does not record the source of replicated rows.
    Copy(Vec<CopyChange>),
}

impl AclCommand {
    /// True if the command changes a row that the primary datacenter owns, or would own if the row
    /// existed.
    pub fn is_global(&self, tables: &AclTables) -> bool {
        match self {
            AclCommand::Create(row) => row.is_global(),
            AclCommand::Update(row) => is_global_id(tables, row.kind(), &row.id),
            AclCommand::Delete(kind, id) => is_global_id(tables, *kind, id),
            AclCommand::Bootstrap { .. }
            | AclCommand::AllowBootstrap(_)
            | AclCommand::BuiltIn(_)
            | AclCommand::RemoveExpired
            | AclCommand::Copy(_) => false,
        }
    }

    /// Returns the commands that create the built-in ACL policies and tokens that do not exist yet.
    /// The anonymous token comes last, because ACL setup counts as complete once that token exists.
    pub fn missing(tables: &AclTables, settings: &AclSettings, accessor: &str) -> Vec<Self> {
        let mut rows = Vec::from(templates::built_in());
        if !tables.is_initialized() {
            rows.extend(settings.initial_rows.iter().cloned());
        }
        if let Caller::Token(secret) = &settings.initial_management {
            rows.push(management_token(
                accessor,
                secret,
                "Initial Management Token",
            ));
        }
        let anonymous = Details::Token(TokenDetails {
            secret: "anonymous".into(),
            ..TokenDetails::default()
        });
        rows.push(AclRow {
            description: "Anonymous Token".to_owned(),
            ..AclRow::new(ANONYMOUS_ID, anonymous)
        });
        rows.retain(|row| is_missing(tables, row));
        rows.into_iter()
            .map(|row| AclCommand::BuiltIn(Box::new(row)))
            .collect()
    }
}

/// True if the ACL object with this id is global, which means that the primary datacenter owns it.
/// Auth methods and binding rules are never global. A token, policy or role that does not exist
/// here counts as global, because it may still exist in the primary.
fn is_global_id(tables: &AclTables, kind: AclKind, id: &str) -> bool {
    match kind {
        AclKind::Method | AclKind::BindingRule => false,
        _ => tables.get(kind, id).is_none_or(|row| row.is_global()),
    }
}

/// True if no stored row has the id, the name or the secret of `row`.
fn is_missing(tables: &AclTables, row: &AclRow) -> bool {
    tables.get(row.kind(), &row.id).is_none() && tables.conflicting_row(row).is_none()
}

/// A change to an ACL row that is replicated from the primary datacenter. The Raft log stores each
/// variant by its position, so add new variants at the end and never reorder them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum CopyChange {
    Put(Box<AclRow>),
    Delete(AclKind, String),
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &AclCommand) -> Outcome {
    try_apply(writer, command)
        .unwrap_or_else(|error| Outcome::Refused(Refusal::Acl(error.to_string())))
}

fn try_apply(writer: &mut Writer<'_>, command: &AclCommand) -> Result<Outcome, AclWriteError> {
    let tables = &mut writer.tables.acl;
    let now_ms = writer.tables.system.stamp_ms;
    let level = writer.tables.system.level;
    Ok(match command {
        AclCommand::Create(row) => create(writer, row)?,
        AclCommand::Update(row) => {
            let is_new = false;
            let row = validate::completed(tables, AclRow::clone(row), is_new, now_ms, level)?;
            put(writer, row)
        }
        AclCommand::Delete(kind, id) => Outcome::Flag(delete(writer, *kind, id)?),
        AclCommand::Bootstrap { accessor, secret } => {
            if let Some(refusal) = refuse_bootstrap(tables) {
                return Ok(refusal);
            }
            let row = management_token(accessor, secret, "Bootstrap Token (Global Management)");
            let is_new = true;
            let row = validate::completed(tables, row, is_new, now_ms, level)?;
            tables.indexes.bootstrap = writer.index;
            put(writer, row)
        }
        AclCommand::AllowBootstrap(index) => {
            if tables.indexes.bootstrap == *index {
                tables.indexes.bootstrap = NOT_BOOTSTRAPPED;
            }
            Outcome::Flag(tables.indexes.bootstrap == NOT_BOOTSTRAPPED)
        }
        AclCommand::BuiltIn(row) if is_missing(tables, row) => {
            // Once a token with permissions exists, such as the configured initial management
            // token, treat ACLs as bootstrapped. Otherwise anyone could still obtain a management
            // token through the bootstrap endpoint.
            if !row.grants().is_empty() && tables.indexes.bootstrap == NOT_BOOTSTRAPPED {
                tables.indexes.bootstrap = writer.index;
            }
            put(writer, AclRow::clone(row))
        }
        AclCommand::BuiltIn(_) => Outcome::Done,
        AclCommand::RemoveExpired => {
            remove_expired(writer);
            Outcome::Done
        }
        AclCommand::Copy(changes) => {
            mark_as_copy(writer);
            for change in changes {
                copy(writer, change);
            }
            Outcome::Done
        }
    })
}

/// Stores a new row. A new token replaces any expired token that has its accessor id or its secret.
fn create(writer: &mut Writer<'_>, row: &AclRow) -> Result<Outcome, AclWriteError> {
    let replaced = age_clock::expired_conflicting_tokens(writer.tables, row);

    // Validation would reject the new token as a duplicate of the expired tokens that it replaces,
    // so validate against a clone without them. The real tables stay unchanged if validation fails.
    let mut remaining = writer.tables.acl.clone();
    for id in &replaced {
        remaining.remove(AclKind::Token, id);
    }
    let system = &writer.tables.system;
    let is_new = true;
    let row = validate::completed(
        &remaining,
        row.clone(),
        is_new,
        system.stamp_ms,
        system.level,
    )?;
    // Drop the clone before writing. It shares memory with the tables, so while it exists each
    // change would have to copy a part of them.
    drop(remaining);

    for id in &replaced {
        remove(writer, AclKind::Token, id);
    }
    Ok(put(writer, row))
}

/// Removes up to `EXPIRED_PER_ENTRY_MAX` expired tokens.
fn remove_expired(writer: &mut Writer<'_>) {
    let expired: Vec<_> = age_clock::removable_tokens(writer.tables)
        .take(EXPIRED_PER_ENTRY_MAX)
        .cloned()
        .collect();
    for id in &expired {
        remove(writer, AclKind::Token, id);
    }
}

/// Records that the ACL tables hold data that was replicated from the primary datacenter. This also
/// marks ACLs as bootstrapped here, and that mark remains if this datacenter later becomes the
/// primary.
pub(crate) fn mark_as_copy(writer: &mut Writer<'_>) {
    let indexes = &mut writer.tables.acl.indexes;
    if indexes.bootstrap == NOT_BOOTSTRAPPED {
        indexes.bootstrap = writer.index;
    }
    writer.tables.settings.has_acl_copies = true;
}

/// Applies a change to an ACL object (a token, policy or role) that was replicated from the primary
/// datacenter. Names and secrets must be unique, and the primary's data takes precedence. So if a
/// different local object has the same name or secret, it is removed.
pub(crate) fn copy(writer: &mut Writer<'_>, change: &CopyChange) {
    let mut row = match change {
        CopyChange::Put(row) => AclRow::clone(row),
        CopyChange::Delete(kind, id) => return remove(writer, *kind, id),
    };
    let tables = &mut writer.tables.acl;
    let kind = row.kind();
    if let Some(conflicting) = tables.conflicting_row(&row).cloned() {
        tables.remove(kind, &conflicting.id);
        writer.global_rows.push(RowId::acl(kind, &conflicting.id));
    }
    writer.global_rows.push(RowId::acl(kind, &row.id));
    row.create_index = tables
        .get(kind, &row.id)
        .map_or(writer.index, |old| old.create_index);
    row.modify_index = writer.index;
    tables.put(Arc::new(row));
    let changes_permissions = true;
    record_change(writer, kind, changes_permissions);
}

/// Returns the refusal of a further bootstrap, or `None` if bootstrapping is still allowed.
pub(super) fn refuse_bootstrap(tables: &AclTables) -> Option<Outcome> {
    let bootstrapped_at = tables.indexes.bootstrap;
    if bootstrapped_at == NOT_BOOTSTRAPPED {
        return None;
    }
    Some(Outcome::Refused(Refusal::Bootstrapped(bootstrapped_at.0)))
}

fn management_token(accessor: &str, secret: &Credential, description: &str) -> AclRow {
    let link = Grant::Link {
        kind: AclKind::Policy,
        id: MANAGEMENT_ID.to_owned(),
        name: String::new(),
    };
    let token = TokenDetails {
        secret: secret.clone(),
        grants: vec![link],
        ..TokenDetails::default()
    };
    AclRow {
        description: description.to_owned(),
        ..AclRow::new(accessor, Details::Token(token))
    }
}

/// Stores a validated row. A row that replaces an older one keeps that one's creation index and
/// time.
fn put(writer: &mut Writer<'_>, mut row: AclRow) -> Outcome {
    let tables = &mut writer.tables.acl;
    let old = tables.get(row.kind(), &row.id);
    row.create_index = old.map_or(writer.index, |old| old.create_index);
    row.modify_index = writer.index;
    if let Details::Token(token) = &mut row.details {
        let old_token = old.and_then(|old| old.token());
        token.created_ms = old_token.map_or(writer.tables.system.stamp_ms, |old| old.created_ms);
    }
    let is_update = old.is_some();
    // A new row normally changes nobody's permissions, because no token links to it yet. The
    // initial setup of the ACL tables does: it ends the time in which a default policy of "allow"
    // admits unknown tokens.
    let changes_permissions = is_update || !tables.is_initialized();
    if row.is_global() {
        writer.global_rows.push(RowId::acl(row.kind(), &row.id));
    }
    let row_with_names = super::read::with_names(tables, &row);
    tables.put(Arc::new(row));
    record_change(writer, row_with_names.kind(), changes_permissions);
    Outcome::Acl(Box::new(row_with_names))
}

/// Deletes a row on request, unless it is built in. Returns whether the row existed.
fn delete(writer: &mut Writer<'_>, kind: AclKind, id: &str) -> Result<bool, AclWriteError> {
    let Some(row) = writer.tables.acl.get(kind, id) else {
        // The row does not exist here, but a restore may have removed it while another datacenter
        // still has a replica. So replicate the deletion anyway, if the id could be that of a
        // token, policy or role. Auth methods and binding rules are never replicated.
        let may_be_global =
            validate::is_uuid(id) && kind != AclKind::Method && kind != AclKind::BindingRule;
        if may_be_global {
            writer.global_rows.push(RowId::acl(kind, id));
        }
        return Ok(false);
    };
    match (kind, id) {
        (AclKind::Policy, MANAGEMENT_ID | READ_ONLY_ID) => {
            return Err(AclWriteError::BuiltInPolicyDeleted {
                name: row.name.clone(),
            });
        }
        (AclKind::Token, ANONYMOUS_ID) => {
            return Err(AclWriteError::AnonymousTokenDeleted);
        }
        (AclKind::Method, _) => remove_rows_of_method(writer, id),
        _ => {}
    }
    remove(writer, kind, id);
    Ok(true)
}

/// Removes the binding rules and tokens of an auth method that is being deleted.
fn remove_rows_of_method(writer: &mut Writer<'_>, method: &str) {
    let tables_before = writer.tables.acl.clone();
    // A secondary datacenter's global tokens are replicated from the primary, and may come from
    // another datacenter's auth method of the same name. So do not remove them by the method's
    // name.
    let has_read_only_copies = writer.tables.copies.guarded(&CopyScope::Access).is_some();
    for row in tables_before.all() {
        if !row.method().eq_ignore_ascii_case(method) {
            continue;
        }
        if has_read_only_copies && row.is_global() {
            continue;
        }
        remove(writer, row.kind(), &row.id);
    }

    note_deleted_method(writer, method);
    // A secondary datacenter also holds global tokens from other datacenters' auth methods, which
    // may have the same name as the deleted one. Remove only the global tokens that were issued
    // here. The primary is later asked to delete them too.
    for accessor in queue_revocations(writer, method) {
        remove(writer, AclKind::Token, &accessor);
    }
}

/// Removes a row without any checks, and records the change.
fn remove(writer: &mut Writer<'_>, kind: AclKind, id: &str) {
    let row = writer.tables.acl.get(kind, id);
    if row.is_some_and(|row| row.is_global()) {
        writer.global_rows.push(RowId::acl(kind, id));
    }
    writer.tables.acl.remove(kind, id);
    let changes_permissions = true;
    record_change(writer, kind, changes_permissions);
}

/// Records that the log entry being applied has changed an ACL row of this kind, by raising the
/// kind's modify index. `changes_permissions` is true if the change may alter what some token is
/// allowed to do. Only the entry's first change of each kind emits an event with that flag, so the
/// caller must not rely on a later change to report it.
fn record_change(writer: &mut Writer<'_>, kind: AclKind, changes_permissions: bool) {
    let previous_index = writer.tables.acl.indexes.changed.insert(kind, writer.index);
    if previous_index != Some(writer.index) {
        writer.events.push(Event::Acl {
            changes_permissions,
        });
    }
}
