//! Checks a prepared query before it enters the log. Applying it cannot do that: versions of this
//! program may differ in which definitions and regular expressions they accept.

use tribune_api::duration::GoDuration;
use tribune_api::prepared_query::{PreparedQuery, ServiceQuery};

use super::rows::QUERY_NAME_BYTES_MAX;
use super::template;
use super::write::{PreparedCommand, check_fits, replaced};
use crate::acl::{Access, Denial, Rights};
use crate::outcome::{Outcome, Refusal};
use crate::secret::HIDDEN;
use crate::store::Tables;

/// A watch of a query holds one blocking query for each target.
const FAILOVER_TARGETS_MAX: usize = 64;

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
    let rows = new.into_iter().chain(old.iter().flatten().map(|row| &***row));
    rows.filter_map(|row| row.need(Access::Write)).try_for_each(|need| rights.require(need))?;
    let checked = old.and_then(|_| {
        let Some(row) = new else { return Ok(()) };
        let query = row.query();
        validate(&query).map_err(|why| format!("Invalid prepared query: {why}"))?;
        check_fits(tables, row)?;
        if row.is_template {
            template::render(&query, "")
                .map_err(|why| format!("raft apply failed: failed compiling template: {why}"))?;
        }
        Ok(())
    });
    Ok(checked.err().map(|why| Outcome::Refused(Refusal::Invalid(why))))
}

fn validate(query: &PreparedQuery) -> Result<(), String> {
    if query.name.is_empty() && query.template.kind.is_empty() && query.session.is_empty() {
        return Err("Must be bound to a session".to_owned());
    }
    if query.name.len() > QUERY_NAME_BYTES_MAX {
        return Err(format!("its Name is longer than {QUERY_NAME_BYTES_MAX} bytes"));
    }
    if query.token.expose() == HIDDEN {
        return Err(format!("its Token is {HIDDEN}: send the token itself, or an empty string"));
    }
    validate_service(&query.service)?;
    let ttl = &query.dns.ttl;
    match ttl.parse() {
        Ok(GoDuration(nanos)) if nanos < 0 => Err(format!("DNS TTL '{nanos}', must be >=0")),
        Err(why) if !ttl.is_empty() => Err(format!("Bad DNS TTL '{ttl}': {why}")),
        _ => Ok(()),
    }
}

fn validate_service(query: &ServiceQuery) -> Result<(), String> {
    let (failover, nearest) = (&query.failover, query.failover.nearest_n);
    let targets = failover.targets.as_deref().unwrap_or_default();
    let has_list = failover.datacenters.as_ref().is_some_and(|names| !names.is_empty());
    Err(if query.service.is_empty() {
        "Must provide a Service name to query".to_owned()
    } else if nearest < 0 {
        format!("Bad NearestN '{nearest}', must be >= 0")
    } else if !targets.is_empty() && (nearest > 0 || has_list) {
        "Failover has either Targets, or NearestN and Datacenters".to_owned()
    } else if targets.len() > FAILOVER_TARGETS_MAX {
        format!("Failover has more than {FAILOVER_TARGETS_MAX} Targets")
    } else if !query.peer.is_empty() || targets.iter().any(|target| !target.peer.is_empty()) {
        "Tribune has no cluster peering: name a Datacenter in place of a Peer".to_owned()
    } else if !query.sameness_group.is_empty() {
        "sameness groups belong to Consul Enterprise".to_owned()
    } else {
        return Ok(());
    })
}
