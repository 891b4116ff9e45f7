//! Tells a leader whether expired tokens are due for removal. The age clock stands still between
//! entries, so the leader must look ahead to the entry that it would write.

use super::clock::RowAges;
use super::tokens::past_lifetime;
use crate::ids::Index;
use crate::view::View;

/// True if an expired ACL token could be removed by the next log entry, assuming that the entry
/// gets the wall-clock timestamp `stamp_ms`.
pub fn has_removable_tokens(view: &View, stamp_ms: u64) -> bool {
    let mut clock = view.system().age_clock.clone();
    if let Some(clock) = &mut clock {
        clock.advance(Index(view.index().0 + 1), stamp_ms);
    }
    let ages = RowAges::new(clock.as_ref(), view.tables().backup.history.restored);
    past_lifetime(view.acl(), ages, stamp_ms).next().is_some()
}
