//! A restart restores the state of some time since the last successful save.

use super::{RuleResult, Violation};
use crate::agent::model::{self, Model, Moment, PublishedRows, Restart};

const RULE: &str = "a restart keeps state";

/// Checks the restored state when the agent first publishes it.
pub fn came_back(
    model: &mut Model,
    shown: &PublishedRows<'_>,
    now: Moment,
    restart: Restart,
) -> RuleResult {
    let kept = model::restarted(model, shown, now, restart);
    kept.map_err(|what| Violation { rule: RULE, what })
}
