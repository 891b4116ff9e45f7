//! Decides which problems are muted. A muted problem stays in the list, but raises no alarm.

use tribune_api::time::GoTime;

use crate::access::Viewer;
use crate::facts::{Facts, MuteRule};
use crate::finding::Finding;
use crate::report::Mute;

/// Returns the mute of the problem itself, or else that of its whole kind.
pub(crate) fn mute_of(problem: &Finding, facts: &Facts, viewer: Viewer<'_>) -> Option<Mute> {
    if facts.mutes.is_empty() {
        return None;
    }
    let in_force = |id: &str| {
        let mut rules = facts.mutes.iter();
        rules.find(|rule| rule.id == id && facts.now_ms < rule.until_ms)
    };
    let rule = in_force(&problem.id()).or_else(|| in_force(problem.kind.name()))?;
    Some(visible_part(rule, viewer))
}

/// Everybody sees that a problem is muted, but only an operator may read who did that, and why.
fn visible_part(rule: &MuteRule, viewer: Viewer<'_>) -> Mute {
    let mut mute = Mute {
        until: GoTime::from_unix_ms(rule.until_ms - rule.until_ms % 1000),
        ..Mute::default()
    };
    if viewer.is_operator() {
        mute.reason.clone_from(&rule.reason);
        mute.by.clone_from(&rule.by);
    }
    mute
}
