//! Renews the leases of the instances that connections hold, because their clients send no
//! heartbeats. If an instance has vanished from the catalog, as after an outage or a restore, the
//! agent registers it again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_http_api::HttpError;
use tribune_registry::{Effect, Gate, instances};
use tribune_state::Caller;

use super::held::{HeldInstance, run_all};
use super::session::{Session, Sessions};
use crate::names::ServiceKey;
use crate::naming::operation;

/// The pause between two renewals. Several in a row may fail before a lease ends.
const RENEWAL_PAUSE: Duration = Duration::from_secs(5);
/// The most instances in one renewal, which keeps that request small.
const RENEWAL_INSTANCES_MAX: usize = 1000;

/// Instances that are renewed together, each with the session that holds it. They have the same
/// service and token.
type Renewal = [(Arc<HeldInstance>, Arc<Session>)];

/// Renews the instances of all connections. Never returns.
pub async fn keep_renewing(sessions: &Sessions, gate: &Gate) {
    loop {
        sleep(RENEWAL_PAUSE).await;
        let mut groups: HashMap<(Caller, ServiceKey), Vec<_>> = HashMap::new();
        for session in sessions.all() {
            for held in session.held.all() {
                let key = (held.client.caller.clone(), held.service.clone());
                groups.entry(key).or_default().push((held, session.clone()));
            }
        }
        let mut renewals = Vec::new();
        for group in groups.values() {
            for renewal in group.chunks(RENEWAL_INSTANCES_MAX) {
                renewals.push(renew(gate, renewal));
            }
        }
        // The gate reports a failure, and the next round tries again.
        let _ = run_all(renewals).await;
    }
}

async fn renew(gate: &Gate, renewal: &Renewal) -> Result<(), HttpError> {
    let Some((first, _)) = renewal.first() else {
        return Ok(());
    };
    let name = first.service.catalog_name();
    let ids = renewal.iter().map(|(held, _)| held.id.clone()).collect();
    let operation = operation("Nacos.Renew", Effect::Renewal, Some(&first.service));
    let work = Box::pin(instances::renew(&first.client, &name, ids));
    let missing = gate.run(&first.client, &operation, work).await?;

    let mut repairs = Vec::new();
    for (held, session) in renewal {
        if missing.contains(&held.id) {
            repairs.push(session.held.repair(gate, &held.id));
        }
    }
    run_all(repairs).await
}
