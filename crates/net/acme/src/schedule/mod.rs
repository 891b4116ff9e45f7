//! Decides when a certificate is ordered. It is pure: times are arguments, in milliseconds since
//! 1970, and all that it remembers over a restart is in the shared records.
//!
//! Source of the limits: Let's Encrypt's page "Rate Limits" (2025).

mod ages;
mod backoff;
mod early;
mod ledger;
mod renewal;
#[cfg(test)]
mod tests;
mod units;

use std::collections::BTreeSet;

use tribune_ordering::Order as _;
use tribune_routes::table::is_dns_name;

pub(crate) use self::ages::Ages;
pub(crate) use self::backoff::NameRecord;
use self::early::Signs;
pub(crate) use self::early::{AttemptContext, EarlyRetry};
pub(crate) use self::ledger::{Hold, Ledger, OrderKind};
pub(crate) use self::renewal::Issued;
pub(crate) use self::units::DAY_MS;
use crate::snapshot::Snapshot;

/// The keys of a name stay this long after its certificate has expired and its last attempt.
const KEPT_DAYS: u64 = 30;
/// No weekly limit bounds the names that never get a certificate, so their keys go sooner.
const FAILED_KEPT_DAYS: u64 = 1;
/// A balancer deletes only keys that it has seen unchanged for this long, whatever its clock says.
const UNCHANGED_BEFORE_DELETION_MS: u64 = DAY_MS;

/// What one balancer knows.
pub(crate) struct Situation<'a> {
    pub wanted: &'a BTreeSet<String>,
    pub snapshot: &'a Snapshot,
    pub session: &'a str,
    pub new_names_max: usize,
    pub observations: &'a Observations,
}

/// What only this balancer has seen.
#[derive(Default)]
pub(crate) struct Observations {
    /// The ports of its listeners for HTTP and HTTPS.
    pub ports: BTreeSet<u16>,
    /// The names whose certificate a client has asked for since their last attempt.
    pub visited: BTreeSet<String>,
    pub ages: Ages,
}

impl Observations {
    pub fn early_retry(&self, name: &str, record: &NameRecord) -> Option<EarlyRetry> {
        let signs = Signs {
            ports: &self.ports,
            is_visited: self.visited.contains(name),
        };
        record.validations.early_retry(signs)
    }
}

/// In the order of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Releases a lock that an interrupted attempt of this balancer has left.
    Unlock,
    Renew,
    Order,
    /// Asks the CA when to renew.
    Ask,
    Forget,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan<'a> {
    /// The most urgent is first. The caller skips the names on which it is working.
    pub steps: Vec<(Step, &'a str)>,
    /// When the next step is due.
    pub wake_ms: Option<u64>,
}

pub(crate) fn plan<'a>(situation: &Situation<'a>, now_ms: u64) -> Plan<'a> {
    let Situation {
        wanted,
        snapshot,
        session,
        new_names_max,
        observations,
    } = *situation;
    let mut plan = Plan::default();
    let mut add = |step, name: &'a String, due_ms: u64| {
        if due_ms <= now_ms {
            plan.steps.push((step, name))
        } else {
            plan.wake_ms = Some(plan.wake_ms.map_or(due_ms, |wake_ms| wake_ms.min(due_ms)))
        }
    };
    for (name, _) in snapshot
        .orders
        .iter()
        .filter(|(_, lock)| lock.session == session)
    {
        add(Step::Unlock, name, now_ms);
    }
    let is_free = |name: &String| !snapshot.orders.contains_key(name);
    for name in wanted.iter().filter(|name| is_free(name)) {
        let record = snapshot.names.get(name).map(|record| &record.value);
        let due_ms = next_order(name, snapshot, observations, new_names_max, now_ms).at_ms;
        let issued = record.and_then(|record| record.certificate.as_ref());
        add(
            if issued.is_some() {
                Step::Renew
            } else {
                Step::Order
            },
            name,
            due_ms,
        );
        if let Some(issued) = issued.filter(|it| it.renewal_id.is_some() && now_ms < it.renew_ms) {
            add(
                Step::Ask,
                name,
                issued.ask_ms.max(snapshot.ledger.paused_until_ms),
            );
        }
    }
    let ca_time_ms = ca_time_ms(snapshot);
    for (name, record) in &snapshot.names {
        let NameRecord {
            certificate,
            last_attempt_ms,
            retry_ms,
            ..
        } = &record.value;
        let has_expired = certificate
            .as_ref()
            .is_none_or(|issued| issued.not_after_ms < ca_time_ms);
        let is_abandoned =
            has_expired && observations.ages.age_ms(name) >= UNCHANGED_BEFORE_DELETION_MS;
        if is_abandoned && !wanted.contains(name) && is_free(name) && is_dns_name(name) {
            let end_ms = certificate
                .as_ref()
                .map_or(*retry_ms, |issued| issued.not_after_ms);
            let days = match record.value.order_kind() {
                OrderKind::Renewal => KEPT_DAYS,
                OrderKind::First | OrderKind::Retry | OrderKind::RetryForClient => FAILED_KEPT_DAYS,
            };
            add(
                Step::Forget,
                name,
                end_ms.max(*last_attempt_ms).saturating_add(days * DAY_MS),
            );
        }
    }
    plan.steps.order();
    plan
}

/// A time that has passed by the clock of the CA: the start of the newest certificate.
fn ca_time_ms(snapshot: &Snapshot) -> u64 {
    let all = snapshot
        .names
        .values()
        .filter_map(|record| record.value.certificate.as_ref());
    all.map(|issued| issued.not_before_ms).max().unwrap_or(0)
}

pub(crate) struct NextOrder {
    pub at_ms: u64,
    /// The shared limit that delays an order which is due.
    pub hold: Option<Hold>,
}

/// A name without a record has never been tried.
pub(crate) fn next_order(
    name: &str,
    snapshot: &Snapshot,
    observations: &Observations,
    new_names_max: usize,
    now_ms: u64,
) -> NextOrder {
    let ledger = &snapshot.ledger;
    let record = snapshot.names.get(name).map(|record| &record.value);
    let mut due_ms = record.map_or(0, |record| {
        record.due_ms(observations.ages.age_ms(name), now_ms)
    });
    let early = record.and_then(|record| observations.early_retry(name, record));
    if let Some(early) = early {
        due_ms = due_ms.min(early.at_ms);
    }
    let kind = record
        .map_or(OrderKind::First, NameRecord::order_kind)
        .with_early_retry(early);
    let of_name = || ledger.hold_of_new_name(name, new_names_max, now_ms);
    let is_new = kind != OrderKind::Renewal;
    let hold = || {
        is_new
            .then(of_name)
            .flatten()
            .or_else(|| ledger.hold_of_order(kind, now_ms))
    };
    let hold = (due_ms <= now_ms).then(hold).flatten();
    NextOrder {
        at_ms: hold.as_ref().map_or(due_ms, |hold| hold.until_ms),
        hold,
    }
}
