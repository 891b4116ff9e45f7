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

/// The most prepared queries of a datacenter: far more than one for each service.
pub(super) const PREPARED_QUERIES_MAX: usize = 65_536;

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum PreparedCommand {
    /// The row has a new, random id.
    Create(Box<PreparedRow>),
    Update(Box<PreparedRow>),
    Delete(String),
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &PreparedCommand) -> Outcome {
    match try_apply(writer, command) {
        Ok(()) => {
            touch(writer);
            Outcome::Done
        }
        Err(why) => why.into(),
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

/// The query that a command changes; none if it creates one.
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

pub(super) const NOT_AN_ID: &str =
    "failed prepared query lookup: index error: UUID must be 36 characters";

/// Checks a row against the other rows.
pub(super) fn check_fits(tables: &Tables, row: &PreparedRow) -> Result<(), QueryWriteError> {
    let PreparedRow { name, session, .. } = row;
    let is_live = |id: SessionId| id.to_string().eq_ignore_ascii_case(session);
    Err(match tables.prepared.rival(row) {
        Some(_) if name.is_empty() => QueryWriteError::SecondCatchAll,
        Some(_) => QueryWriteError::NameInUse(name.clone()),
        None if tables.prepared.get(name).is_some() => QueryWriteError::NameIsId(name.clone()),
        None if session.is_empty() || tables.sessions.parse(session).is_some_and(is_live) => {
            return Ok(());
        }
        None => QueryWriteError::InvalidSession(session.clone()),
    })
}

/// Deletes the queries of a session that has ended.
pub(crate) fn remove_of_session(writer: &mut Writer<'_>, session: SessionId) {
    for id in writer.tables.prepared.of_session(session.to_string()) {
        Arc::make_mut(&mut writer.tables.prepared).remove(&id);
        touch(writer);
    }
}

fn touch(writer: &mut Writer<'_>) {
    Arc::make_mut(&mut writer.tables.prepared).index = writer.index;
    writer.events.push(Event::PreparedQueries);
}
