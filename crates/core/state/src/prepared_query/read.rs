//! Reads the definitions of prepared queries.
//!
//! Invariant: only a management token sees a stored token, and the ids of queries without a name.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::rows::{PreparedRow, PreparedTables};
use super::template;
use super::write::NOT_AN_ID;
use crate::acl::{Access, Resource, Rights, RowFilter, is_uuid};
use crate::secret::HIDDEN;

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum PreparedRead {
    List,
    /// The query with this id.
    Get(String),
    /// The query that this id or name stands for, with its variables filled in.
    Resolve(String),
}

/// Why a read returns no query. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional, thiserror::Error)]
pub enum PreparedError {
    #[error("Query not found")]
    NotFound,
    #[error("Permission denied")]
    Denied,
    #[error("{0}")]
    Invalid(String),
}

pub(crate) fn answer(
    tables: &PreparedTables,
    read: &PreparedRead,
    rights: &Rights,
    filter: &RowFilter<'_>,
) -> Result<Vec<PreparedRow>, PreparedError> {
    let is_management = rights.allows(Resource::Acl.write(""));
    let shown = |mut row: PreparedRow| {
        if !is_management && !row.token.is_empty() {
            row.token = HIDDEN.into();
        }
        row
    };
    let row = match read {
        PreparedRead::List => {
            let is_listed = |row: &PreparedRow| {
                is_management
                    || row
                        .need(Access::Read)
                        .is_some_and(|need| filter.allows(need))
            };
            let rows = tables.iter().filter(|row| is_listed(row));
            return Ok(rows.map(|row| shown(PreparedRow::clone(row))).collect());
        }
        PreparedRead::Get(id) if !is_uuid(id) => {
            return Err(PreparedError::Invalid(NOT_AN_ID.to_owned()));
        }
        PreparedRead::Get(id) => tables.get(id),
        PreparedRead::Resolve(name) => tables.resolve(name),
    };
    let row = row.ok_or(PreparedError::NotFound)?;
    if !is_management
        && row
            .need(Access::Read)
            .is_some_and(|need| rights.require(need).is_err())
    {
        return Err(PreparedError::Denied);
    }
    Ok(vec![shown(match read {
        PreparedRead::Resolve(name) if row.is_template => {
            if row.id.eq_ignore_ascii_case(name) {
                let why = "a template needs a name to fill in: use one in place of its id";
                return Err(PreparedError::Invalid(why.to_owned()));
            }
            let query = template::render(&row.query(), name);
            query
                .map_err(|why| PreparedError::Invalid(why.to_string()))?
                .into()
        }
        _ => PreparedRow::clone(row),
    })])
}
