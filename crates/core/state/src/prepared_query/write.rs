//! Writes of prepared queries. Invariant: names are unique, and a query's session exists.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::error::QueryWriteError;
use super::rows::{PreparedRow, PreparedTables};
use crate::acl::is_uuid;
use crate::event::Event;
use crate::ids::SessionId;
use crate::outcome::Outcome;
use crate::store::{Tables, Writer};

/// The maximum number of prepared queries in a datacenter. It allows far more than one per service.
pub(super) const PREPARED_QUERIES_MAX: usize = 65_536;

/// A write of a prepared query. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PreparedCommand {
    /// Creates a query. The row already contains its newly generated random id.
    Create(Box<PreparedRow>),
    Update(Box<PreparedRow>),
    /// Deletes the query with this id.
    Delete(String),
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &PreparedCommand) -> Outcome {
    match try_apply(writer, command) {
        Ok(()) => {
            record_change(writer);
            Outcome::Done
        }
        Err(error) => error.into(),
    }
}

fn try_apply(writer: &mut Writer<'_>, command: &PreparedCommand) -> Result<(), QueryWriteError> {
    let old = replaced(&writer.tables.prepared, command)?;
    let create_index = old.map_or(writer.index, |old| old.create_index);
    let modify_index = writer.index;
    match command {
        PreparedCommand::Create(row) | PreparedCommand::Update(row) => {
            check_fits(writer.tables, row)?;
            let mut row = PreparedRow::clone(row);
            row.create_index = create_index;
            row.modify_index = modify_index;
            Arc::make_mut(&mut writer.tables.prepared).put(Arc::new(row));
        }
        PreparedCommand::Delete(id) => Arc::make_mut(&mut writer.tables.prepared).remove(id),
    }
    Ok(())
}

/// Returns the stored query that a command updates or deletes, or `None` if it creates a query. An
/// update or deletion fails if the query does not exist. A creation fails if the id is in use, or
/// if there are already `PREPARED_QUERIES_MAX` queries.
pub(super) fn replaced<'a>(
    tables: &'a PreparedTables,
    command: &PreparedCommand,
) -> Result<Option<&'a Arc<PreparedRow>>, QueryWriteError> {
    let id = match command {
        PreparedCommand::Create(row) if tables.get(&row.id).is_some() => {
            return Err(QueryWriteError::Exists { id: row.id.clone() });
        }
        PreparedCommand::Create(_) if tables.count() >= PREPARED_QUERIES_MAX => {
            return Err(QueryWriteError::TooMany);
        }
        PreparedCommand::Create(_) => return Ok(None),
        PreparedCommand::Update(row) => &row.id,
        PreparedCommand::Delete(id) => id,
    };
    match tables.get(id) {
        Some(row) => Ok(Some(row)),
        None if is_uuid(id) => Err(QueryWriteError::NotFound { id: id.clone() }),
        None => Err(QueryWriteError::NotAnId),
    }
}

/// The error message for a query id that is not a UUID.
pub(super) const NOT_AN_ID: &str =
    "failed prepared query lookup: index error: UUID must be 36 characters";

/// Checks that `row.name` is not the name or id of another query, and that `row.session`, if set,
/// names an existing session.
pub(super) fn check_fits(tables: &Tables, row: &PreparedRow) -> Result<(), QueryWriteError> {
    let PreparedRow { name, session, .. } = row;
    if tables.prepared.conflicting_row(row).is_some() {
        // Another query already has this name. If the name is empty, both queries are catch-all
        // templates, and that case has an error message of its own.
        if name.is_empty() {
            return Err(QueryWriteError::SecondCatchAll);
        }
        return Err(QueryWriteError::NameInUse(name.clone()));
    }
    if tables.prepared.get(name).is_some() {
        return Err(QueryWriteError::NameIsId(name.clone()));
    }
    if session.is_empty() {
        return Ok(());
    }

    // A prepared query can be tied to a session, and is then deleted when the session ends. That
    // deletion looks the query up by the hyphenated form of the session's UUID. `parse` accepts
    // other spellings too, so reject those here, or the query would outlive its session.
    match tables.sessions.parse(session) {
        Some(id) if id.to_string().eq_ignore_ascii_case(session) => Ok(()),
        _ => Err(QueryWriteError::InvalidSession(session.clone())),
    }
}

/// Deletes the queries of a session that has ended.
pub(crate) fn remove_of_session(writer: &mut Writer<'_>, session: SessionId) {
    for id in writer.tables.prepared.of_session(session.to_string()) {
        Arc::make_mut(&mut writer.tables.prepared).remove(&id);
        record_change(writer);
    }
}

fn record_change(writer: &mut Writer<'_>) {
    Arc::make_mut(&mut writer.tables.prepared).index = writer.index;
    writer.events.push(Event::PreparedQueries);
}
