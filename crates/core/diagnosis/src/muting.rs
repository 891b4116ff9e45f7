//! Decides which problems are muted. A muted problem stays in the list, but raises no alarm.

use tribune_api::time::GoTime;

use crate::access::Viewer;
use crate::facts::{Facts, MuteRule};
use crate::finding::Finding;
use crate::report::Mute;

/// The operators' requests to mute problems, at one moment.
#[derive(Clone, Copy, Default)]
pub(crate) struct Mutes<'a> {
    rules: &'a [MuteRule],
    now_ms: u64,
}

impl<'a> Mutes<'a> {
    pub fn of(facts: &'a Facts) -> Mutes<'a> {
        Mutes {
            rules: &facts.mutes,
            now_ms: facts.now_ms,
        }
    }

    pub fn is_empty(self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the mute of the problem itself, or else that of its whole kind.
    pub fn rule_for(self, problem: &Finding) -> Option<&'a MuteRule> {
        if self.is_empty() {
            return None;
        }
        let in_force = |id: &str| {
            let mut rules = self.rules.iter();
            rules.find(|rule| rule.id == id && self.now_ms < rule.until_ms)
        };
        in_force(&problem.id()).or_else(|| in_force(problem.kind.name()))
    }
}

/// Everybody sees that a problem is muted, but only an operator may read who did that, and why.
pub(crate) fn visible_part(rule: &MuteRule, viewer: Viewer<'_>) -> Mute {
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
