//! Records when the status of a check changed. Only listings meant for people show these times.
//! They are not part of snapshots or messages, so a server knows only the changes that it has
//! applied since it started.

use std::fmt;

use super::rows::{CheckRow, CheckStatus};

/// A check is flapping if its last four status changes all happened within this period.
const FLAPPING_PERIOD_S: u32 = 10 * 60;

/// The times at which a check was created and changed its status, in seconds since 1970, or 0 if
/// unknown.
///
/// Snapshots do not contain these times, so they can differ between servers. Any two values of this
/// type therefore compare as equal, so that the times do not make two check rows unequal.
#[derive(Clone, Copy, Default)]
pub struct StatusChanges {
    created_s: u32,
    /// The times of the last four status changes, newest first.
    changed_s: [u32; 4],
}

impl StatusChanges {
    /// Returns a check's creation time and the times of its recent status changes, updated for a
    /// write that sets `status` at `wall_ms`. `old` is the check's previous row, if it had one.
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
            // Make room at the front, and overwrite the oldest time.
            changes.changed_s.rotate_right(1);
            changes.changed_s[0] = now_s;
        }
        changes
    }

    /// The time at which the check got its current status, or 0 if that is unknown.
    pub fn since_s(self) -> u32 {
        self.changed_s[0].max(self.created_s)
    }

    /// True if the check is known to have had the same status since it was created.
    pub fn has_first_status(self) -> bool {
        self.created_s > 0 && self.changed_s[0] == 0
    }

    pub fn is_flapping(self, now_s: u32) -> bool {
        let period_start_s = now_s.saturating_sub(FLAPPING_PERIOD_S);
        self.changed_s
            .iter()
            .all(|changed_s| *changed_s > period_start_s)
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
