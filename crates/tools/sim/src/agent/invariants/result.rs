//! The agent publishes every registration and every result of a check at once, and nothing else.
//! Results of an older registration do not count. Every check keeps running.

use std::time::Duration;

use super::{RuleResult, Violation, hold};
use crate::agent::machine::Mark;
use crate::agent::model::Check;

const LOST: &str = "no result is lost";
const INVENTED: &str = "no result is invented";
const RUNS: &str = "every check runs";

/// The additional time between two probes. The next one starts after one and a half intervals at
/// most.
const REST_SLACK: Duration = Duration::from_secs(1);

/// The agent publishes a state without a cause.
pub fn invented(what: &str) -> Violation {
    Violation {
        rule: INVENTED,
        what: what.to_owned(),
    }
}

/// The agent does not publish a registration or result.
pub fn lost(what: &str) -> Violation {
    Violation {
        rule: LOST,
        what: what.to_owned(),
    }
}

/// Compares the published state after an input.
pub fn shown(same: bool, what: impl FnOnce() -> String) -> RuleResult {
    hold(LOST, same, what)
}

/// A probe starts. Another one for the same registration must not be running.
pub fn begins(alone: bool, check: &str) -> RuleResult {
    hold(RUNS, alone, || format!("{check} is probed twice at a time"))
}

/// Checks that the next probe is not overdue.
pub fn rests(check: &Check, now: &Mark) -> RuleResult {
    let Some(probe) = check.desired.kind.probe() else {
        return Ok(());
    };
    let rested = check.ran.least_since(now);
    let holds = check.probing.is_some() || rested <= probe.every * 3 / 2 + REST_SLACK;
    hold(RUNS, holds, || {
        format!("{} has not run for {rested:?}: {check:?}", check.desired.id)
    })
}
