//! The health of this server's disk, as it is reported to client agents and the other servers.
//!
//! A follower whose disk stores no new entries stays in the cluster, but its state becomes stale.
//! It reports this in a gossip tag, so that client agents use other servers and the leader does not
//! count it as healthy. An almost full disk sets the tag too, because its server should not lead.

use std::time::Duration;

use tribune_gossip::Member;

/// The name of the gossip tag with which a server announces that its disk is full, stalled or
/// unwritable.
pub const DISK: &str = "disk";

/// A disk problem is still reported for this long after it has ended. Client agents avoid a server
/// with a bad disk, and would otherwise switch servers again and again.
const BETTER_AFTER: Duration = Duration::from_secs(10);

/// The health of a server's disk. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskHealth {
    /// The disk stores new entries.
    #[default]
    Good,
    /// The disk has little space left, but still stores new entries. The gossip tag reports it as
    /// full anyway, so that this server is not chosen to lead.
    AlmostFull,
    /// A write to the disk has been in progress for a long time.
    Stalled,
    /// The disk has no space for new entries.
    Full,
    /// The disk is read-only, or the data directory was removed.
    Unwritable,
}

impl DiskHealth {
    /// Returns the value of the [`DISK`] tag, or `None` for a good disk.
    pub fn tag(self) -> Option<&'static str> {
        match self {
            DiskHealth::Good => None,
            DiskHealth::AlmostFull | DiskHealth::Full => Some("full"),
            DiskHealth::Stalled => Some("stalled"),
            DiskHealth::Unwritable => Some("unwritable"),
        }
    }

    /// Reads a member's disk health from its tags. An unknown value, which a later version may set,
    /// counts as a stalled disk.
    pub fn of(member: &Member) -> DiskHealth {
        match member.tags.get(DISK) {
            None => DiskHealth::Good,
            Some("full") => DiskHealth::Full,
            Some("unwritable") => DiskHealth::Unwritable,
            Some(_) => DiskHealth::Stalled,
        }
    }
}

/// Tracks the health of this server's disk. It reports a problem at once, and a recovery only after
/// a delay.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    health: DiskHealth,
    /// The last time at which the disk was found to be in the state `health`. If later checks find
    /// a better state, `health` changes only once `BETTER_AFTER` has passed since this time.
    found_at: Duration,
}

impl DiskWatch {
    /// Records the current state of the disk. Call this at each tick.
    pub fn update(&mut self, now: Duration, found: DiskHealth) {
        let is_same_or_worse = found >= self.health;
        let has_been_better_long_enough = now >= self.found_at + BETTER_AFTER;
        if is_same_or_worse || has_been_better_long_enough {
            self.health = found;
            self.found_at = now;
        }
    }

    /// Returns the health to report, which stays bad for a while after the disk has recovered.
    pub fn health(&self) -> DiskHealth {
        self.health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_better_only_after_a_time_without_trouble() {
        let mut watch = DiskWatch::default();
        let at = Duration::from_secs;
        for (second, found, expected) in [
            (1, DiskHealth::Good, DiskHealth::Good),
            (2, DiskHealth::Stalled, DiskHealth::Stalled),
            (3, DiskHealth::Full, DiskHealth::Full),
            (12, DiskHealth::AlmostFull, DiskHealth::Full),
            (13, DiskHealth::AlmostFull, DiskHealth::AlmostFull),
            (22, DiskHealth::Good, DiskHealth::AlmostFull),
            (23, DiskHealth::Good, DiskHealth::Good),
        ] {
            watch.update(at(second), found);
            assert_eq!(watch.health(), expected, "after {second} s");
        }
    }
}
