//! Reads the definitions of prepared queries.
//!
//! Invariant: only a management token can see the token stored in a query, or list the queries that
//! have no name.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::rows::{PreparedRow, PreparedTables};
use super::template;
use super::write::NOT_AN_ID;
use crate::acl::{Access, Permissions, Resource, RowFilter, is_uuid};
use crate::secret::HIDDEN;

/// A read of prepared query definitions. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum PreparedRead {
    List,
    /// The query with this id.
    Get(String),
    /// The query that this id or name resolves to. A template has its variables filled in.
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

/// Returns the definitions of the prepared queries that `read` asks for.
///
/// When listing all queries, `filter` silently omits those that the caller may not read. When the
/// caller asks for a single query by id or name, and may not read it, this fails with `Denied`.
pub(crate) fn answer(
    tables: &PreparedTables,
    read: &PreparedRead,
    permissions: &Permissions,
    filter: &RowFilter<'_>,
) -> Result<Vec<PreparedRow>, PreparedError> {
    let is_management = permissions.allows(Resource::Acl.write(""));
    let row = match read {
        PreparedRead::List => return Ok(list(tables, filter, is_management)),
        PreparedRead::Get(id) if !is_uuid(id) => {
            return Err(PreparedError::Invalid(NOT_AN_ID.to_owned()));
        }
        PreparedRead::Get(id) => tables.get(id),
        PreparedRead::Resolve(name) => tables.resolve(name),
    };
    let row = row.ok_or(PreparedError::NotFound)?;
    // Check the token's permission to read this prepared query. `need` returns `None` for a query
    // that has no name and is not a template. Anyone who knows the id of such a query may read it.
    if !is_management && let Some(need) = row.need(Access::Read) {
        permissions
            .require(need)
            .map_err(|_| PreparedError::Denied)?;
    }

    let row = match read {
        PreparedRead::Resolve(name) if row.is_template => render_template(row, name)?,
        _ => PreparedRow::clone(row),
    };
    Ok(vec![redacted(row, is_management)])
}

fn list(tables: &PreparedTables, filter: &RowFilter<'_>, is_management: bool) -> Vec<PreparedRow> {
    let is_readable = |row: &PreparedRow| {
        row.need(Access::Read)
            .is_some_and(|need| filter.allows(need))
    };
    tables
        .iter()
        .filter(|row| is_management || is_readable(row))
        .map(|row| redacted(PreparedRow::clone(row), is_management))
        .collect()
}

fn render_template(row: &PreparedRow, name: &str) -> Result<PreparedRow, PreparedError> {
    if row.id.eq_ignore_ascii_case(name) {
        let message = "a template needs a name to fill in: use one in place of its id";
        return Err(PreparedError::Invalid(message.to_owned()));
    }
    let query = template::render(&row.query(), name)
        .map_err(|error| PreparedError::Invalid(error.to_string()))?;
    Ok(query.into())
}

/// Hides the token that is stored in a query, unless the caller has a management token.
fn redacted(mut row: PreparedRow, is_management: bool) -> PreparedRow {
    if !is_management && !row.token.is_empty() {
        row.token = HIDDEN.into();
    }
    row
}
