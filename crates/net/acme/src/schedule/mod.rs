//! Decides when a certificate is ordered. It is pure: times are arguments, in milliseconds since
//! 1970, and all that it remembers is in the shared records.
//!
//! Source of the limits: Let's Encrypt's page "Rate Limits" (2025).

mod backoff;
mod ledger;
mod renewal;
#[cfg(test)]
mod tests;
mod units;

use std::collections::BTreeSet;

use tribune_routes::table::is_dns_name;

pub(crate) use self::backoff::NameRecord;
pub(crate) use self::ledger::{Hold, Ledger, OrderKind};
pub(crate) use self::renewal::Issued;
pub(crate) use self::units::DAY_MS;
use crate::snapshot::Snapshot;

/// The keys of a name stay this long after its certificate has expired and its last attempt.
const KEPT_DAYS: u64 = 30;
/// No weekly limit bounds the names that never get a certificate, so their keys go sooner.
const FAILED_KEPT_DAYS: u64 = 1;

/// What one balancer knows.
pub(crate) struct Situation<'a> {
    pub wanted: &'a BTreeSet<String>,
    pub snapshot: &'a Snapshot,
    pub session: &'a str,
    pub new_names_max: usize,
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
    let Situation { wanted, snapshot, session, new_names_max } = *situation;
    let mut plan = Plan::default();
    let mut add = |step, name: &'a String, due_ms: u64| match due_ms <= now_ms {
        true => plan.steps.push((step, name)),
        false => plan.wake_ms = Some(plan.wake_ms.map_or(due_ms, |wake_ms| wake_ms.min(due_ms))),
    };
    for (name, _) in snapshot.orders.iter().filter(|(_, lock)| lock.session == session) {
        add(Step::Unlock, name, now_ms);
    }
    let is_free = |name: &String| !snapshot.orders.contains_key(name);
    for name in wanted.iter().filter(|name| is_free(name)) {
        let record = snapshot.names.get(name).map(|record| &record.value);
        let due_ms = next_order(name, record, &snapshot.ledger, new_names_max, now_ms).at_ms;
        let issued = record.and_then(|record| record.certificate.as_ref());
        add(if issued.is_some() { Step::Renew } else { Step::Order }, name, due_ms);
        if let Some(issued) = issued.filter(|it| it.renewal_id.is_some() && now_ms < it.renew_ms) {
            add(Step::Ask, name, issued.ask_ms.max(snapshot.ledger.paused_until_ms));
        }
    }
    for (name, record) in &snapshot.names {
        if !wanted.contains(name) && is_free(name) && is_dns_name(name) {
            let NameRecord { certificate, last_attempt_ms, retry_ms, .. } = &record.value;
            let end_ms = certificate.as_ref().map_or(*retry_ms, |issued| issued.not_after_ms);
            let days = match record.value.order_kind() {
                OrderKind::Renewal => KEPT_DAYS,
                OrderKind::First | OrderKind::Retry => FAILED_KEPT_DAYS,
            };
            add(Step::Forget, name, end_ms.max(*last_attempt_ms).saturating_add(days * DAY_MS));
        }
    }
    plan.steps.sort_unstable();
    plan
}

pub(crate) struct NextOrder {
    pub at_ms: u64,
    /// The shared limit that delays an order which is due.
    pub hold: Option<Hold>,
}

/// A name without a record has never been tried.
pub(crate) fn next_order(
    name: &str,
    record: Option<&NameRecord>,
    ledger: &Ledger,
    new_names_max: usize,
    now_ms: u64,
) -> NextOrder {
    let due_ms = record.map_or(0, NameRecord::due_ms);
    let of_name = || ledger.hold_of_new_name(name, new_names_max, now_ms);
    let kind = record.map_or(OrderKind::First, NameRecord::order_kind);
    let is_new = kind != OrderKind::Renewal;
    let hold = || is_new.then(of_name).flatten().or_else(|| ledger.hold_of_order(kind, now_ms));
    let hold = (due_ms <= now_ms).then(hold).flatten();
    NextOrder { at_ms: hold.as_ref().map_or(due_ms, |hold| hold.until_ms), hold }
}
