//! A leader that answers a default read without asking the others is the only one, and has run
//! without a pause: otherwise another server may lead by then.

use std::time::Duration;

use super::{RuleResult, hold};

const RULE: &str = "a lease ends";

/// The shortest time after which the other servers elect a new leader.
const LEASE_MAX: Duration = Duration::from_millis(500);

/// A server begins to lead. `others` is the number of other servers that lead with a lease.
pub fn begins(others: usize) -> RuleResult {
    hold(RULE, others == 0, || {
        format!("{others} other servers still answer default reads")
    })
}

/// A server votes this long after its start. It does not know whose lease it confirmed before.
pub fn votes(since_start: Duration) -> RuleResult {
    hold(RULE, since_start >= LEASE_MAX, || {
        format!("a vote {since_start:?} after the start")
    })
}

/// Checks a default read that was not confirmed. `idle` is the time since the last step of the
/// replica. `term` is the one that it leads in, and `newest` the newest that has a leader.
pub fn used(idle: Option<Duration>, term: u64, newest: u64) -> RuleResult {
    hold(RULE, idle.is_some_and(|idle| idle <= LEASE_MAX), || {
        format!("a default read was answered without a quorum, {idle:?} after the last step")
    })?;
    hold(RULE, term >= newest, || {
        format!("the leader of term {term} answered a default read, and term {newest} has begun")
    })
}
