//! A restart restores the state of some time since the last successful save.

use super::{RuleResult, Violation};
use crate::agent::model::{self, Model, Moment, PublishedRows};

const RULE: &str = "a restart keeps state";

/// Checks the restored state when the agent first publishes it.
pub fn came_back(
    model: &mut Model,
    shown: &PublishedRows<'_>,
    now: Moment,
    clocks_diverged: bool,
) -> RuleResult {
    let kept = model::restarted(model, shown, now, clocks_diverged);
    kept.map_err(|what| Violation { rule: RULE, what })
}
