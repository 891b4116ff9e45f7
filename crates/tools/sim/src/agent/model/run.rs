//! The changes of a check's status: results of probes, reports of clients, and expiry.

use std::time::Duration;

use tribune_state::catalog::CheckStatus;

use super::{Check, Item, Model, Moment};
use crate::agent::desired::Kind;
use crate::agent::machine::Mark;

/// The last report for a TTL check.
#[derive(Clone, Copy, Debug)]
pub struct LastReport {
    pub mark: Mark,
    /// The part of the TTL that may have passed before a restart.
    pub head_start: Duration,
}

impl LastReport {
    pub fn at(mark: Mark) -> LastReport {
        LastReport {
            mark,
            head_start: Duration::ZERO,
        }
    }
}

/// The result of a probe.
#[derive(Clone, Debug)]
pub struct ProbeOutcome<'a> {
    pub check: &'a str,
    pub incarnation: u64,
    pub began: Mark,
    pub status: &'a CheckStatus,
    pub output: &'a str,
}

/// A probe starts. Returns the number of the registration, or 0 if the check was just removed. None
/// if another probe is running.
pub fn probing(model: &mut Model, check: &str, probe: u64) -> Option<u64> {
    let Some(check) = model.checks.get_mut(check) else {
        return Some(0);
    };
    if check.probing.is_some() {
        return None;
    }
    check.probing = Some(probe);
    Some(check.incarnation)
}

/// Applies the result of a probe. True if it counts.
pub fn found(model: &mut Model, found: &ProbeOutcome<'_>, now: Moment) -> bool {
    let seq = model.seq + 1;
    let Some(check) = model.checks.get_mut(found.check) else {
        return false;
    };
    if check.incarnation != found.incarnation {
        return false;
    }
    let Some(probe) = check.desired.kind.probe().copied() else {
        return false;
    };
    check.probing = None;
    check.ran = now.mark;
    let failed = !matches!(found.status, CheckStatus::Passing | CheckStatus::Warning);
    // A suspension of the agent extends the time for the start.
    let began_late = check.begun.least_since(&found.began) >= probe.every;
    let began_early = check.begun.most_since(&found.began) < probe.every;
    let surely_starting = !check.steady && failed && began_early;
    if !failed || began_late {
        check.steady = true;
    }
    let sure = check.steady;
    let status = judge(check, probe.thresholds, found.status);
    let status = status.unwrap_or(check.status.clone());
    let output = found.output;
    let other = check.set(status, output);
    if failed && check.status == CheckStatus::Critical && !surely_starting {
        check.arm(now.mark, sure);
    }
    if other {
        check.keep(seq, now);
        check.changed = seq;
    }
    model.seq = seq;
    model.touched.insert(Item::Check(found.check.to_owned()));
    true
}

/// Applies a report for a TTL check. False if the check does not exist.
pub(super) fn reported(
    model: &mut Model,
    id: &str,
    status: &CheckStatus,
    output: &str,
    now: Moment,
) -> bool {
    let seq = model.seq;
    let Some(check) = model.checks.get_mut(id) else {
        return false;
    };
    if !matches!(check.desired.kind, Kind::Ttl(_)) {
        return false;
    }
    check.last_report = Some(LastReport::at(now.mark));
    let other = check.set(status.clone(), output);
    if *status == CheckStatus::Critical {
        check.arm(now.mark, true);
    }
    check.keep(seq, now);
    if other {
        check.changed = seq;
    }
    model.touched.insert(Item::Check(check.id()));
    true
}

/// A TTL check expires.
pub fn expired(model: &mut Model, id: &str, output: &str, now: Moment) {
    model.seq += 1;
    let seq = model.seq;
    let Some(check) = model.checks.get_mut(id) else {
        return;
    };
    check.last_report = None;
    let other = check.set(CheckStatus::Critical, output);
    check.arm(now.mark, true);
    check.keep(seq, now);
    if other {
        check.changed = seq;
    }
}

/// The status after a result; none if it does not change.
fn judge(check: &mut Check, thresholds: [u32; 3], found: &CheckStatus) -> Option<CheckStatus> {
    let [until_passing, until_warning, until_critical] = thresholds;
    let (successes, failures) = &mut check.streak;
    if matches!(found, CheckStatus::Passing | CheckStatus::Warning) {
        *successes += 1;
        *failures = 0;
        return (*successes >= until_passing).then(|| found.clone());
    }
    *successes = 0;
    *failures += 1;
    if *failures >= until_critical {
        return Some(CheckStatus::Critical);
    }
    let until_warning = if until_warning == 0 {
        until_critical
    } else {
        until_warning
    };
    (*failures >= until_warning).then_some(CheckStatus::Warning)
}
