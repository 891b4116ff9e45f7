//! No acknowledged write is lost: each restart recovers every log entry that the server had
//! published before, and in the end every server has every entry that a response was based on. The
//! same applies to reads.

use super::{RuleResult, hold};

const RULE: &str = "acknowledged write never lost";

/// The highest log index that a response was based on. Stale reads do not count.
#[derive(Debug, Default)]
pub struct Acknowledged(u64);

impl Acknowledged {
    /// A read that starts now must see this log index.
    pub fn promised(&self) -> u64 {
        self.0
    }

    /// A client got a response that is based on a log index.
    pub fn answered(&mut self, at: u64) {
        self.0 = self.0.max(at);
    }

    /// All faults are over, and a server has published this log index.
    pub fn quiet(&self, published: u64) -> RuleResult {
        hold(RULE, published >= self.0, || {
            format!(
                "a server is at {published}, clients were answered up to {}",
                self.0
            )
        })
    }
}

/// A restart recovered a log that ends at `last`. Before it, the server had published `published`.
pub fn recovered(last: u64, published: u64) -> RuleResult {
    hold(RULE, last >= published, || {
        format!("the log ends at {last}, {published} had been published")
    })
}
