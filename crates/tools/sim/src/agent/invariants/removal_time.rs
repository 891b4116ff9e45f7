//! The agent removes a service after one of its checks was critical for the configured time: not
//! earlier, measured in the running time of the agent, and not much later. If the check has probes,
//! the last one must have failed after that time.

use std::time::Duration;

use super::{RuleResult, hold};
use crate::agent::machine::Mark;
use crate::agent::model::Check;

const RULE: &str = "removed after its time";

/// The precision of timers.
const SLACK: Duration = Duration::from_millis(5);

/// The maximum delay.
const LATE: Duration = Duration::from_millis(100);

/// The agent removed a service because of this check.
pub fn removed(service: &str, check: Option<&Check>, failed: bool, now: Mark) -> RuleResult {
    let Some(check) = check else {
        return hold(RULE, false, || {
            format!("{service} is gone, and no check says why")
        });
    };
    let after = check.desired.remove_after;
    let critical = check.removal.map(|removal| removal.from.most_since(&now));
    let in_time = match (after, critical) {
        (Some(after), Some(critical)) => critical + SLACK >= after,
        _ => false,
    };
    hold(RULE, in_time && check.desired.service == service, || {
        format!("{service} was removed after {critical:?} of {after:?}: {check:?}")
    })?;
    hold(RULE, failed || check.desired.kind.probe().is_none(), || {
        format!("{service} was removed without a last failure: {check:?}")
    })
}

/// A probe failed, and the service still exists.
pub fn failed(check: &Check, now: Mark) -> RuleResult {
    overdue(check, &now)
}

/// Checks that a service without probes was removed in time. With probes, the next failure removes
/// it.
pub fn silent(check: &Check, now: &Mark) -> RuleResult {
    if check.desired.kind.probe().is_some() {
        Ok(())
    } else {
        overdue(check, now)
    }
}

fn overdue(check: &Check, now: &Mark) -> RuleResult {
    let since = check.removal.and_then(|removal| removal.sure);
    let (Some(after), Some(since)) = (check.desired.remove_after, since) else {
        return Ok(());
    };
    let critical = since.least_since(now);
    hold(RULE, critical <= after + LATE, || {
        format!("critical for {critical:?} of {after:?}, and still there: {check:?}")
    })
}
