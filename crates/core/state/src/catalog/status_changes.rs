//! When the status of a check changed. Only lists for people show this. It is neither in snapshots
//! nor in messages, so a server knows only the changes that it has applied since its start.

use std::fmt;

use super::rows::{CheckRow, CheckStatus};

/// A check flaps if all its remembered changes are this recent.
const FLAPPING_PERIOD_S: u32 = 10 * 60;

/// Times are in seconds since 1970, and 0 if unknown. All values are equal, so that rows compare by
/// what is replicated.
#[derive(Clone, Copy, Default)]
pub struct StatusChanges {
    created_s: u32,
    /// The newest comes first.
    changed_s: [u32; 4],
}

impl StatusChanges {
    /// The status changes of a check with this status after an entry of this time.
    pub(super) fn after(old: Option<&CheckRow>, status: &CheckStatus, wall_ms: u64) -> Self {
        let now_s = u32::try_from(wall_ms / 1000).unwrap_or_default();
        let Some(old) = old else {
            return StatusChanges {
                created_s: now_s,
                changed_s: [0; 4],
            };
        };
        let mut changes = old.changes;
        if old.status != *status {
            changes.changed_s.rotate_right(1);
            changes.changed_s[0] = now_s;
        }
        changes
    }

    /// When it got its status; 0 if that is unknown.
    pub fn since_s(self) -> u32 {
        self.changed_s[0].max(self.created_s)
    }

    pub fn is_flapping(self, now_s: u32) -> bool {
        self.changed_s
            .iter()
            .all(|at| *at > now_s.saturating_sub(FLAPPING_PERIOD_S))
    }
}

impl fmt::Debug for StatusChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl PartialEq for StatusChanges {
    fn eq(&self, _: &StatusChanges) -> bool {
        true
    }
}

impl Eq for StatusChanges {}
