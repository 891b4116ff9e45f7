//! The cluster works after its faults, and also while a minority of the servers is down.

use super::{RuleResult, hold};

const RULE: &str = "a cluster makes progress";

/// Fewer expected operations than this may all fail by chance.
const OPERATIONS_MIN: u128 = 50;

/// Checks a time without faults. `has_lease` is true if a server leads with a valid lease, which a
/// majority has confirmed. Clients tried about `tried` operations, and `done` were acknowledged.
pub fn works(has_lease: bool, tried: u128, done: u64) -> RuleResult {
    hold(RULE, has_lease, || {
        "no server leads with a lease".to_owned()
    })?;
    hold(RULE, done > 0 || tried < OPERATIONS_MIN, || {
        format!("no operation was acknowledged, and clients tried about {tried}")
    })
}
