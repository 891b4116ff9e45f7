//! Tells a leader whether expired tokens are due for removal. The age clock stands still between
//! entries, so the leader must look ahead to the entry that it would write.

use super::clock::RowAges;
use super::tokens::past_lifetime;
use crate::ids::Index;
use crate::view::View;

/// True if a log entry written at the wall-clock time `stamp_ms` would find an expired ACL token to
/// remove. The leader uses this to decide whether a cleanup entry is worth writing.
pub fn has_removable_tokens(view: &View, stamp_ms: u64) -> bool {
    let mut clock = view.system().age_clock.clone();
    if let Some(clock) = &mut clock {
        clock.advance(Index(view.index().0 + 1), stamp_ms);
    }
    let ages = RowAges::new(clock.as_ref(), view.tables().backup.history.restored);
    past_lifetime(view.acl(), ages, stamp_ms).next().is_some()
}
