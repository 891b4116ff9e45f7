//! When the status of a check changed. Only lists for people show this. It is neither in snapshots
//! nor in messages, so a server knows only the changes that it has applied since its start.

use std::fmt;

/// A check flaps if all its remembered changes are this recent.
const FLAPPING_PERIOD_S: u32 = 10 * 60;

/// The times of the last changes in seconds since 1970, newest first; 0 if unknown. All values are
/// equal, so that rows compare by what is replicated.
#[derive(Clone, Copy, Default)]
pub struct StatusChanges([u32; 4]);

impl StatusChanges {
    pub(super) fn add(&mut self, wall_ms: u64) {
        self.0.rotate_right(1);
        self.0[0] = u32::try_from(wall_ms / 1000).unwrap_or_default();
    }

    pub(crate) fn since_s(self) -> u32 {
        self.0[0]
    }

    pub(crate) fn is_flapping(self, now_s: u32) -> bool {
        self.0.iter().all(|at| *at > now_s.saturating_sub(FLAPPING_PERIOD_S))
    }
}

impl PartialEq for StatusChanges {
    fn eq(&self, _: &StatusChanges) -> bool {
        true
    }
}

impl Eq for StatusChanges {}

impl fmt::Debug for StatusChanges {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("..")
    }
}
