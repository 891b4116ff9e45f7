//! The result of checking a rule.

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the rule.
    pub rule: &'static str,
    /// The observation that breaks it.
    pub what: String,
}

/// An error if a rule is broken.
pub type RuleResult = Result<(), Violation>;

/// Returns a violation unless `holds` is true.
pub fn hold(rule: &'static str, holds: bool, what: impl FnOnce() -> String) -> RuleResult {
    if holds {
        Ok(())
    } else {
        Err(Violation { rule, what: what() })
    }
}
