//! Checks a prepared query before it enters the log. Applying it cannot do that: versions of this
//! program may differ in which definitions and regular expressions they accept.

use tribune_api::duration::GoDuration;
use tribune_api::prepared_query::{PreparedQuery, ServiceQuery};

use super::error::{DefinitionError, QueryWriteError};
use super::rows::{PreparedRow, QUERY_NAME_BYTES_MAX};
use super::template;
use super::write::{PreparedCommand, check_fits, replaced};
use crate::acl::{Access, Denial, Rights};
use crate::outcome::Outcome;
use crate::secret::HIDDEN;
use crate::store::Tables;

/// A watch of a query holds one blocking query for each target.
pub(super) const FAILOVER_TARGETS_MAX: usize = 64;
/// Room for as many queries as there may be, each with a few tags and datacenters.
pub(super) const QUERIES_BYTES_MAX: usize = 48 << 20;
/// Each variable may become a whole name.
pub(super) const VARIABLES_MAX: usize = 256;

/// Returns the outcome of a write if it ends here. A change needs the permission for both names.
pub(crate) fn admit(
    tables: &Tables,
    rights: &Rights,
    command: &PreparedCommand,
) -> Result<Option<Outcome>, Denial> {
    let new = match command {
        PreparedCommand::Create(row) | PreparedCommand::Update(row) => Some(&**row),
        PreparedCommand::Delete(_) => None,
    };
    let old = replaced(&tables.prepared, command);
    let rows = new
        .into_iter()
        .chain(old.iter().flatten().map(|row| &***row));
    rows.filter_map(|row| row.need(Access::Write))
        .try_for_each(|need| rights.require(need))?;
    let checked = old.and_then(|old| {
        let Some(row) = new else { return Ok(()) };
        let query = row.query();
        validate(&query)?;
        check_fits(tables, row)?;
        // A restore may bring more than the limit. Such queries can still shrink.
        let growth = row.bytes().saturating_sub(old.map_or(0, |old| old.bytes()));
        if growth > 0 && tables.prepared.bytes + growth > QUERIES_BYTES_MAX {
            return Err(QueryWriteError::TooManyBytes);
        }
        if row.is_template {
            let old_count = old.map_or(0, |old| template::count_variables(old.query()));
            if template::count_variables(query.clone()) > VARIABLES_MAX.max(old_count) {
                return Err(DefinitionError::TooManyVariables.into());
            }
            template::render(&query, "")?;
        }
        Ok(())
    });
    Ok(checked.err().map(Outcome::from))
}

/// Says why a write of this query would be refused in any cluster. A restore takes it anyway.
pub fn complaint(row: &PreparedRow) -> Option<String> {
    let query = row.query();
    if let Err(why) = validate(&query) {
        return Some(why.to_string());
    }
    if !row.is_template {
        return None;
    }
    template::render(&query, "")
        .err()
        .map(|why| why.to_string())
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
        Err(why) if !ttl.is_empty() => Err(DefinitionError::InvalidTtl {
            ttl: ttl.clone(),
            why,
        }),
        _ => Ok(()),
    }
}

fn validate_service(query: &ServiceQuery) -> Result<(), DefinitionError> {
    let failover = &query.failover;
    let nearest = query.failover.nearest_n;
    let targets = failover.targets.as_deref().unwrap_or_default();
    let has_list = failover
        .datacenters
        .as_ref()
        .is_some_and(|names| !names.is_empty());
    Err(if query.service.is_empty() {
        DefinitionError::NoService
    } else if nearest < 0 {
        DefinitionError::NegativeNearest(nearest)
    } else if !targets.is_empty() && (nearest > 0 || has_list) {
        DefinitionError::MixedFailover
    } else if targets.len() > FAILOVER_TARGETS_MAX {
        DefinitionError::TooManyTargets
    } else if !query.peer.is_empty() || targets.iter().any(|target| !target.peer.is_empty()) {
        DefinitionError::Peering
    } else if !query.sameness_group.is_empty() {
        DefinitionError::SamenessGroup
    } else {
        return Ok(());
    })
}
