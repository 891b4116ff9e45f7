//! Every client can read its own writes: the state behind a response was published before.

use super::{RuleResult, hold};

/// A response that is based on the log index `at` is sent while readers see `published`.
pub fn answered(at: u64, published: u64) -> RuleResult {
    hold("publish before reply", published >= at, || {
        format!("an answer stands on {at}, readers see {published}")
    })
}
