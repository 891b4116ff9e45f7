//! Validates a prepared query before it enters the log. This cannot wait until the entry is
//! applied, because servers of different versions may accept different definitions and regular
//! expressions, and all servers must apply an entry in the same way.

use tribune_api::duration::GoDuration;
use tribune_api::prepared_query::{PreparedQuery, ServiceQuery};

use super::error::{DefinitionError, QueryWriteError};
use super::rows::{PreparedRow, QUERY_NAME_BYTES_MAX};
use super::template;
use super::write::{PreparedCommand, check_fits, replaced};
use crate::acl::{Access, Denial, Permissions};
use crate::outcome::Outcome;
use crate::secret::HIDDEN;
use crate::store::Tables;

/// The maximum number of failover targets in a prepared query. Watching the query's result takes
/// one blocking query for each target.
pub(super) const FAILOVER_TARGETS_MAX: usize = 64;
/// Limits the total size of all prepared queries. It is enough for the maximum number of queries,
/// each with a few tags and datacenters.
pub(super) const QUERIES_BYTES_MAX: usize = 48 << 20;
/// Limits the variables in a template, because each may expand to the whole name that was queried.
pub(super) const VARIABLES_MAX: usize = 256;
/// The name with which a template is rendered, only to find out whether it has mistakes.
const TRIAL_NAME: &str = "";

/// Checks the permissions for a write and validates it. An update needs permission for the old and
/// the new name. The result is one of:
///
/// - `Err`: the token lacks a permission. This takes precedence.
/// - `Ok(Some)`: the write is invalid, and the outcome says why.
/// - `Ok(None)`: the write should be proposed.
pub(crate) fn admit(
    tables: &Tables,
    permissions: &Permissions,
    command: &PreparedCommand,
) -> Result<Option<Outcome>, Denial> {
    let new = match command {
        PreparedCommand::Create(row) | PreparedCommand::Update(row) => Some(&**row),
        PreparedCommand::Delete(_) => None,
    };
    // The query that is updated or deleted. An error in finding it, such as an unknown id, is
    // reported only after the permissions have been checked.
    let old_or_error = replaced(&tables.prepared, command);

    if let Some(row) = new {
        require_write(permissions, row)?;
    }
    if let Ok(Some(row)) = &old_or_error {
        require_write(permissions, row)?;
    }

    let validation = match (old_or_error, new) {
        (Err(error), _) => Err(error),
        (Ok(old), Some(new)) => check_new_row(tables, new, old.map(|old| &**old)),
        (Ok(_), None) => Ok(()),
    };
    Ok(validation.err().map(Outcome::from))
}

fn require_write(permissions: &Permissions, row: &PreparedRow) -> Result<(), Denial> {
    match row.need(Access::Write) {
        Some(need) => permissions.require(need),
        // A query that has no name and is not a template is protected only by its secret id.
        None => Ok(()),
    }
}

/// Validates a query that is created or that replaces `old`, and checks it against the limits.
fn check_new_row(
    tables: &Tables,
    row: &PreparedRow,
    old: Option<&PreparedRow>,
) -> Result<(), QueryWriteError> {
    let query = row.query();
    validate(&query)?;
    check_fits(tables, row)?;

    // After a restore, the stored queries may already exceed `QUERIES_BYTES_MAX`. Enforce the limit
    // only on writes that increase the total, so that queries can still be made smaller.
    let growth = row
        .bytes()
        .saturating_sub(old.map_or(0, PreparedRow::bytes));
    if growth > 0 && tables.prepared.bytes + growth > QUERIES_BYTES_MAX {
        return Err(QueryWriteError::TooManyBytes);
    }

    if row.is_template {
        // A template that was restored from a backup may already have more than `VARIABLES_MAX`
        // variables. Let it keep that many, so that it can still be edited.
        let old_count = old.map_or(0, |old| template::count_variables(old.query()));
        let new_count = template::count_variables(query.clone());
        if new_count > VARIABLES_MAX.max(old_count) {
            return Err(DefinitionError::TooManyVariables.into());
        }
        template::render(&query, TRIAL_NAME)?;
    }
    Ok(())
}

/// Returns an error message if the query's definition is invalid in itself, regardless of what the
/// cluster stores. A restore does not validate definitions, so this is the way to find imported
/// queries that a normal write would refuse.
pub fn complaint(row: &PreparedRow) -> Option<String> {
    let query = row.query();
    if let Err(error) = validate(&query) {
        return Some(error.to_string());
    }
    if !row.is_template {
        return None;
    }
    template::render(&query, TRIAL_NAME)
        .err()
        .map(|error| error.to_string())
}

fn validate(query: &PreparedQuery) -> Result<(), DefinitionError> {
    if query.name.is_empty() && query.template.kind.is_empty() && query.session.is_empty() {
        return Err(DefinitionError::NoSession);
    }
    if query.name.len() > QUERY_NAME_BYTES_MAX {
        return Err(DefinitionError::NameTooLong);
    }
    if query.token.expose() == HIDDEN {
        return Err(DefinitionError::HiddenToken);
    }
    validate_service(&query.service)?;
    let ttl = &query.dns.ttl;
    match ttl.parse() {
        Ok(GoDuration(nanos)) if nanos < 0 => Err(DefinitionError::NegativeTtl { nanos }),
        Err(error) if !ttl.is_empty() => Err(DefinitionError::InvalidTtl {
            ttl: ttl.clone(),
            why: error,
        }),
        _ => Ok(()),
    }
}

fn validate_service(query: &ServiceQuery) -> Result<(), DefinitionError> {
    let failover = &query.failover;
    let nearest = query.failover.nearest_n;
    let targets = failover.targets.as_deref().unwrap_or_default();
    let has_datacenters = failover
        .datacenters
        .as_ref()
        .is_some_and(|names| !names.is_empty());
    let has_other_failover = nearest > 0 || has_datacenters;

    if query.service.is_empty() {
        Err(DefinitionError::NoService)
    } else if nearest < 0 {
        Err(DefinitionError::NegativeNearest(nearest))
    } else if !targets.is_empty() && has_other_failover {
        Err(DefinitionError::MixedFailover)
    } else if targets.len() > FAILOVER_TARGETS_MAX {
        Err(DefinitionError::TooManyTargets)
    } else if !query.peer.is_empty() || targets.iter().any(|target| !target.peer.is_empty()) {
        Err(DefinitionError::Peering)
    } else if !query.sameness_group.is_empty() {
        Err(DefinitionError::SamenessGroup)
    } else {
        Ok(())
    }
}
