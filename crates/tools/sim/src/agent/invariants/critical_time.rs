//! A TTL check becomes critical after its TTL without a report: not earlier, measured in the
//! running time of the agent, and not much later. After a restart, the remaining time follows from
//! the wall clock. If that is unknown, the check has its full TTL.

use std::time::Duration;

use tribune_state::catalog::CheckStatus;

use super::{RuleResult, hold};
use crate::agent::desired::Kind;
use crate::agent::machine::Mark;
use crate::agent::model::Check;

const RULE: &str = "critical after its time";

/// The start of the output of an expired check.
const EXPIRED: &str = "TTL expired";

/// The precision of timers.
const SLACK: Duration = Duration::from_millis(5);

/// The maximum delay.
const LATE: Duration = Duration::from_millis(100);

/// True for the output of a check that has expired.
pub fn says_expired(status: &CheckStatus, output: &str) -> bool {
    *status == CheckStatus::Critical && output.starts_with(EXPIRED)
}

/// A check has expired.
pub fn expired(check: &Check, now: Mark) -> RuleResult {
    let Kind::Ttl(ttl) = check.desired.kind else {
        return Ok(());
    };
    let silent = check
        .last_report
        .map(|last_report| last_report.mark.most_since(&now) + last_report.head_start);
    hold(
        RULE,
        silent.is_some_and(|silent| silent + SLACK >= ttl),
        || {
            format!(
                "{} of {ttl:?} expired after {silent:?}: {check:?}",
                check.desired.id
            )
        },
    )
}

/// Checks that a check without reports has expired in time.
pub fn overdue(check: &Check, now: &Mark) -> RuleResult {
    let (Kind::Ttl(ttl), Some(last_report)) = (&check.desired.kind, check.last_report) else {
        return Ok(());
    };
    let silent = last_report.mark.least_since(now);
    let says = says_expired(&check.status, &check.output);
    hold(RULE, says || silent <= *ttl + LATE, || {
        format!(
            "{} of {ttl:?} has been silent for {silent:?}: {check:?}",
            check.desired.id
        )
    })
}
