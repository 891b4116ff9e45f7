//! When a client gets the answer to a request, the catalog contains the change, unless a write of
//! the agent has failed since.

use super::{RuleResult, hold};
use crate::agent::client::state::ExpectedResult;
use crate::agent::cluster_state::Cluster;
use crate::agent::desired::{Desired, Kind};
use crate::agent::model::{Item, Model};

const RULE: &str = "in the catalog before it is answered";

/// A request was answered, and no write has failed since it arrived.
pub fn answered(
    desired: &Desired,
    arrived: &ExpectedResult,
    model: &Model,
    cluster: &Cluster,
) -> RuleResult {
    for item in &arrived.items {
        // A report that does not change the status need not wait for the catalog.
        let says_nothing_new = matches!((desired, item), (Desired::Ttl { .. }, Item::Check(id))
            if model.checks.get(id).is_none_or(|check| check.changed < arrived.seq));
        let went_since = model.gone.get(item).is_some_and(|at| *at > arrived.seq);
        if says_nothing_new || went_since || cluster.changed_externally_since(item, arrived.seq) {
            continue;
        }
        match item {
            Item::Service(id) => service(id, arrived.seq, model, cluster)?,
            Item::Check(id) => check(id, arrived.seq, model, cluster)?,
        }
    }
    Ok(())
}

fn service(id: &str, seq: u64, model: &Model, cluster: &Cluster) -> RuleResult {
    let row = cluster.service(id);
    let Some(expected) = model.services.get(id) else {
        return hold(RULE, row.is_none(), || {
            format!("{id} is gone, and the catalog has {row:?}")
        });
    };
    if expected.changed > seq {
        return Ok(());
    }
    let version = row
        .as_ref()
        .and_then(|row| row.meta.as_ref()?.get("v").map(str::to_owned));
    let is_current = version.as_deref() == Some(expected.desired.version.to_string().as_str());
    hold(RULE, is_current, || {
        format!("{expected:?} is in the catalog as {row:?}")
    })
}

fn check(id: &str, seq: u64, model: &Model, cluster: &Cluster) -> RuleResult {
    let row = cluster.check(id);
    let Some(expected) = model.checks.get(id) else {
        return hold(RULE, row.is_none(), || {
            format!("{id} is gone, and the catalog has {row:?}")
        });
    };
    if expected.changed > seq {
        return Ok(());
    }
    let is_current = row.as_ref().is_some_and(|row| {
        row.status == expected.status
            && row.service_id.as_str() == expected.desired.service
            && (expected.desired.kind == Kind::Maintenance || row.notes == expected.desired.notes())
    });
    hold(RULE, is_current, || {
        format!("{expected:?} is in the catalog as {row:?}")
    })
}
