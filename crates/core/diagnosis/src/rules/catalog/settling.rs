//! Tells the checks of a deployment or a restart from checks that have really failed.
//!
//! A new check is critical until it first passes, and an application often starts after it is
//! registered. A restart fails a check until its next run. For a bounded time, such a check is
//! *settling*, and is a problem only if requests fail because of it.

use tribune_api::duration;
use tribune_state::catalog::CheckRow;

use super::{ALIAS, failing_since_ms, is_critical, is_failing};

/// How long a new check may take to pass. An agent runs it first within eight seconds.
const FIRST_PASS_MS_MAX: u64 = 15_000;
/// How long an application or a sidecar may take to restart.
const RESTART_MS_MAX: u64 = 5000;
/// A check notices the end of a restart only at its next run. This limits the wait for that.
const INTERVAL_MS_MAX: u64 = 10_000;

/// The type of a check whose result the application sends itself.
const TTL: &str = "ttl";

/// True if an agent has registered the check, and it has been silently critical ever since.
pub(super) fn has_no_result(check: &CheckRow) -> bool {
    is_run_by_agent(check) && has_never_passed(check) && check.output.is_empty()
}

/// True for a new check that may still pass in time.
pub(super) fn is_starting(check: &CheckRow, now_ms: u64) -> bool {
    let may_be_early = has_no_result(check) || is_probe(check);
    may_be_early && has_never_passed(check) && began_within(check, FIRST_PASS_MS_MAX, now_ms)
}

/// True if a service that has waited for a usable instance since `since_ms` may wait longer. It
/// gets the same time as one check, however often its instances are replaced.
pub(super) fn may_still_start(since_ms: u64, now_ms: u64) -> bool {
    now_ms.abs_diff(since_ms) < FIRST_PASS_MS_MAX
}

/// True if a check of an application has failed for no longer than a restart would explain.
pub(super) fn may_be_restart(check: &CheckRow, now_ms: u64) -> bool {
    let interval_ns = duration::parse(&check.interval).unwrap_or_default();
    let interval_ms = u64::try_from(interval_ns / 1_000_000).unwrap_or_default();
    let wait_ms = RESTART_MS_MAX + interval_ms.min(INTERVAL_MS_MAX);
    is_probe(check) && is_critical(check) && began_within(check, wait_ms, now_ms)
}

/// True if a check of a sidecar has failed for no longer than a restart would explain. The agent
/// runs the check as soon as the sidecar is back, so the interval does not matter.
pub(super) fn may_be_restart_of_sidecar(check: &CheckRow, now_ms: u64) -> bool {
    is_run_by_agent(check) && is_critical(check) && began_within(check, RESTART_MS_MAX, now_ms)
}

/// True if the check has been failing for longer than a start or a restart would explain.
pub(crate) fn is_lasting_failure(check: &CheckRow, now_ms: u64) -> bool {
    is_failing(check) && !is_starting(check, now_ms) && !may_be_restart(check, now_ms)
}

/// A check that was written straight to the catalog has no type. Its status is always deliberate.
fn is_run_by_agent(check: &CheckRow) -> bool {
    !check.kind.is_empty()
}

/// True if the agent tests the application, which may not be ready for that.
pub(super) fn is_probe(check: &CheckRow) -> bool {
    is_run_by_agent(check) && check.kind != TTL && check.kind != ALIAS
}

pub(crate) fn has_never_passed(check: &CheckRow) -> bool {
    is_critical(check) && check.changes.has_first_status()
}

fn began_within(check: &CheckRow, age_ms_max: u64, now_ms: u64) -> bool {
    failing_since_ms(check).is_some_and(|since_ms| now_ms.abs_diff(since_ms) < age_ms_max)
}
