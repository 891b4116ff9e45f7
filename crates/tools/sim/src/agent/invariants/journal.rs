//! The agent answers a registration or removal only after it is on the disk. It runs one save at a
//! time, and can read the file of an interrupted save.

use super::{RuleResult, hold};

const RULE: &str = "saved before it is answered";

/// A save begins.
pub fn begins(alone: bool) -> RuleResult {
    hold(RULE, alone, || "two saves are under way".to_owned())
}

/// The agent answers the change `seq`, while the disk certainly contains the changes up to `saved`.
pub fn answered(seq: u64, saved: u64) -> RuleResult {
    hold(RULE, saved >= seq, || {
        format!("change {seq} is answered, and the disk has {saved} for sure")
    })
}
