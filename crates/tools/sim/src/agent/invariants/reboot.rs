//! No check result from before a reboot is `passing`. The model forgets those results too, so one
//! that returns with a later restart breaks the rule for invented results.

use tribune_state::catalog::CheckStatus;

use super::{RuleResult, Violation};
use crate::agent::desired::Kind;
use crate::agent::model::{Model, PublishedRows};

const RULE: &str = "no result survives a reboot";

/// Checks the first state that an agent publishes after a reboot.
pub fn came_back(model: &Model, shown: &PublishedRows<'_>) -> RuleResult {
    for (id, check) in &model.checks {
        // An alias has no result of its own, and passes if its service has no checks.
        let is_alias = matches!(check.desired.kind, Kind::Alias(_));
        let is_passing = shown
            .checks
            .get(id)
            .is_some_and(|row| row.status == CheckStatus::Passing);
        if is_passing && !is_alias {
            return Err(Violation {
                rule: RULE,
                what: format!("the check {id} is passing"),
            });
        }
    }
    Ok(())
}
