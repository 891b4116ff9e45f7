//! Writes of tokens, policies, roles, auth methods and binding rules. Ids and secrets come with the
//! command, from the operating system's random numbers: a replica's numbers follow from a seed.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::error::AclWriteError;
use super::templates::{self, MANAGEMENT_ID, READ_ONLY_ID};
use super::{
    ANONYMOUS_ID, AclKind, AclRow, AclSettings, AclTables, Caller, Credential, Details, Grant,
    TokenDetails, validate,
};
use crate::copies::{CopyScope, RowId, note_deleted_method, queue_revocations};
use crate::store::Writer;
use crate::{Event, Index, Outcome, Refusal, age};

/// The most expired tokens that one entry removes.
const EXPIRED_PER_ENTRY_MAX: usize = 4096;

/// One write. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum AclCommand {
    Create(Box<AclRow>),
    Update(Box<AclRow>),
    /// The outcome says whether it existed. An auth method takes its rules and tokens along.
    Delete(AclKind, String),
    /// Makes the first management token.
    Bootstrap {
        accessor: String,
        secret: Credential,
    },
    /// Allows one more bootstrap, if the last one had this index.
    AllowBootstrap(Index),
    /// Writes a row that a server has made, unless it exists.
    BuiltIn(Box<AclRow>),
    RemoveExpired,
    /// Changes the copies of the primary datacenter's rows, while either records no lineage.
    Copy(Vec<CopyChange>),
}

impl AclCommand {
    /// True if it concerns a row that the primary datacenter owns, or would own.
    pub fn is_global(&self, tables: &AclTables) -> bool {
        let is_global = |kind: AclKind, id| match kind {
            AclKind::Method | AclKind::BindingRule => false,
            _ => tables.get(kind, id).is_none_or(|row| row.is_global()),
        };
        match self {
            AclCommand::Create(row) => row.is_global(),
            AclCommand::Update(row) => is_global(row.kind(), &row.id),
            AclCommand::Delete(kind, id) => is_global(*kind, id),
            AclCommand::Bootstrap { .. }
            | AclCommand::AllowBootstrap(_)
            | AclCommand::BuiltIn(_)
            | AclCommand::RemoveExpired
            | AclCommand::Copy(_) => false,
        }
    }

    /// The commands for the built-in rows that are missing. The anonymous token comes last: it
    /// marks the tables as complete.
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

fn is_missing(tables: &AclTables, row: &AclRow) -> bool {
    tables
        .get(row.kind(), &row.id)
        .or(tables.rival(row))
        .is_none()
}

/// One change of the copies. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum CopyChange {
    Put(Box<AclRow>),
    Delete(AclKind, String),
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &AclCommand) -> Outcome {
    try_apply(writer, command).unwrap_or_else(|why| Outcome::Refused(Refusal::Acl(why.to_string())))
}

fn try_apply(writer: &mut Writer<'_>, command: &AclCommand) -> Result<Outcome, AclWriteError> {
    let tables = &mut writer.tables.acl;
    let now_ms = writer.tables.system.stamp_ms;
    Ok(match command {
        AclCommand::Create(row) => create(writer, row)?,
        AclCommand::Update(row) => {
            let level = writer.tables.system.level;
            let row = validate::completed(tables, AclRow::clone(row), false, now_ms, level)?;
            put(writer, row)
        }
        AclCommand::Delete(kind, id) => Outcome::Flag(delete(writer, *kind, id)?),
        AclCommand::Bootstrap { accessor, secret } => {
            if let Some(refusal) = refuse_bootstrap(tables) {
                return Ok(refusal);
            }
            let row = management_token(accessor, secret, "Bootstrap Token (Global Management)");
            let row = validate::completed(tables, row, true, now_ms, writer.tables.system.level)?;
            tables.indexes.bootstrap = writer.index;
            put(writer, row)
        }
        AclCommand::AllowBootstrap(index) => {
            if tables.indexes.bootstrap == *index {
                tables.indexes.bootstrap = Index(0);
            }
            Outcome::Flag(tables.indexes.bootstrap.0 == 0)
        }
        AclCommand::BuiltIn(row) if is_missing(tables, row) => {
            if !row.grants().is_empty() && tables.indexes.bootstrap.0 == 0 {
                tables.indexes.bootstrap = writer.index;
            }
            put(writer, AclRow::clone(row))
        }
        AclCommand::BuiltIn(_) => Outcome::Done,
        AclCommand::RemoveExpired => {
            let expired: Vec<_> = age::removable_tokens(writer.tables)
                .take(EXPIRED_PER_ENTRY_MAX)
                .cloned()
                .collect();
            expired
                .iter()
                .for_each(|id| remove(writer, AclKind::Token, id));
            Outcome::Done
        }
        AclCommand::Copy(changes) => {
            mark_as_copy(writer);
            changes.iter().for_each(|change| copy(writer, change));
            Outcome::Done
        }
    })
}

/// Stores a new row. A token takes the place of expired tokens with its accessor or its secret.
fn create(writer: &mut Writer<'_>, row: &AclRow) -> Result<Outcome, AclWriteError> {
    let replaced = age::expired_rivals(writer.tables, row);
    // The row is validated against a clone, so that a refusal removes nothing.
    let mut remaining = writer.tables.acl.clone();
    replaced
        .iter()
        .for_each(|id| remaining.remove(AclKind::Token, id));
    let system = &writer.tables.system;
    let row = validate::completed(&remaining, row.clone(), true, system.stamp_ms, system.level)?;
    // While the clone exists, each change of the tables would copy a part of them.
    drop(remaining);
    replaced
        .iter()
        .for_each(|id| remove(writer, AclKind::Token, id));
    Ok(put(writer, row))
}

/// Nobody may bootstrap from now on, also if this datacenter becomes the primary.
pub(crate) fn mark_as_copy(writer: &mut Writer<'_>) {
    let indexes = &mut writer.tables.acl.indexes;
    if indexes.bootstrap.0 == 0 {
        indexes.bootstrap = writer.index;
    }
    writer.tables.settings.has_acl_copies = true;
}

/// A copy takes the name or the secret from any row that has it.
pub(crate) fn copy(writer: &mut Writer<'_>, change: &CopyChange) {
    let mut row = match change {
        CopyChange::Put(row) => AclRow::clone(row),
        CopyChange::Delete(kind, id) => return remove(writer, *kind, id),
    };
    let tables = &mut writer.tables.acl;
    let kind = row.kind();
    if let Some(rival) = tables.rival(&row).cloned() {
        tables.remove(kind, &rival.id);
        writer.global_rows.push(RowId::acl(kind, &rival.id));
    }
    writer.global_rows.push(RowId::acl(kind, &row.id));
    row.create_index = tables
        .get(kind, &row.id)
        .map_or(writer.index, |old| old.create_index);
    row.modify_index = writer.index;
    tables.put(Arc::new(row));
    touch(writer, kind, true);
}

pub(super) fn refuse_bootstrap(tables: &AclTables) -> Option<Outcome> {
    let Index(index) = tables.indexes.bootstrap;
    (index > 0).then_some(Outcome::Refused(Refusal::Bootstrapped(index)))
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

fn put(writer: &mut Writer<'_>, mut row: AclRow) -> Outcome {
    let tables = &mut writer.tables.acl;
    let old = tables.get(row.kind(), &row.id);
    row.create_index = old.map_or(writer.index, |old| old.create_index);
    row.modify_index = writer.index;
    if let Details::Token(token) = &mut row.details {
        let old = old.and_then(|old| old.token());
        token.created_ms = old.map_or(writer.tables.system.stamp_ms, |old| old.created_ms);
    }
    let changes_rights = old.is_some() || !tables.is_initialized();
    writer
        .global_rows
        .extend(row.is_global().then(|| RowId::acl(row.kind(), &row.id)));
    let shown = super::read::with_names(tables, &row);
    tables.put(Arc::new(row));
    touch(writer, shown.kind(), changes_rights);
    Outcome::Acl(Box::new(shown))
}

fn delete(writer: &mut Writer<'_>, kind: AclKind, id: &str) -> Result<bool, AclWriteError> {
    let Some(row) = writer.tables.acl.get(kind, id) else {
        // Another datacenter may have the row, if a restore has removed it here.
        let is_copied =
            validate::is_uuid(id) && kind != AclKind::Method && kind != AclKind::BindingRule;
        writer
            .global_rows
            .extend(is_copied.then(|| RowId::acl(kind, id)));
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
        (AclKind::Method, _) => {
            let before = writer.tables.acl.clone();
            // A secondary's global tokens may come from another datacenter's method of this name.
            let keeps_copies = writer.tables.copies.guarded(&CopyScope::Access).is_some();
            let made = before
                .all()
                .filter(|row| row.method().eq_ignore_ascii_case(id));
            for row in made.filter(|row| !keeps_copies || !row.is_global()) {
                remove(writer, row.kind(), &row.id);
            }
            note_deleted_method(writer, id);
            for accessor in queue_revocations(writer, id) {
                remove(writer, AclKind::Token, &accessor);
            }
        }
        _ => {}
    }
    remove(writer, kind, id);
    Ok(true)
}

fn remove(writer: &mut Writer<'_>, kind: AclKind, id: &str) {
    if writer
        .tables
        .acl
        .get(kind, id)
        .is_some_and(|row| row.is_global())
    {
        writer.global_rows.push(RowId::acl(kind, id));
    }
    writer.tables.acl.remove(kind, id);
    touch(writer, kind, true);
}

fn touch(writer: &mut Writer<'_>, kind: AclKind, changes_rights: bool) {
    if writer.tables.acl.indexes.changed.insert(kind, writer.index) != Some(writer.index) {
        writer.events.push(Event::Acl { changes_rights });
    }
}
