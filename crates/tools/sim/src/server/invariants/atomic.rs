//! A write is recovered completely or not at all: every entry after a restart is equal to the one
//! that the disk received.

use tribune_storage::LogEntry;

use super::{RuleResult, hold};

const RULE: &str = "an entry is whole or absent";

/// Compares a recovered entry with the one that the disk received at the same index.
pub fn found(entry: &LogEntry, given: Option<&LogEntry>) -> RuleResult {
    hold(RULE, given == Some(entry), || match given {
        Some(given) => format!(
            "entry {} has changed: term {} and {} bytes, not term {} and {}",
            entry.index,
            entry.term,
            entry.data.len(),
            given.term,
            given.data.len()
        ),
        None => format!(
            "entry {} of term {} was never given",
            entry.index, entry.term
        ),
    })
}
