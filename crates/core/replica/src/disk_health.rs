//! Whether the disk of this server is good, as its clients and the other servers must know it.
//!
//! A follower whose disk stores no new entries stays in the cluster, and its state becomes old. It
//! says so in its tags, so that client agents use other servers and the leader does not count it as
//! healthy. An almost full disk has the tag too: its server should not lead.

use std::time::Duration;

use tribune_gossip::Member;

/// The tag of a server with a bad disk.
pub const DISK: &str = "disk";

/// A disk counts as better only after this time without trouble, so that clients do not change
/// their server again and again.
const BETTER_AFTER: Duration = Duration::from_secs(10);

/// The health of a server's disk, the best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskHealth {
    /// It stores new entries.
    #[default]
    Good,
    /// It has little space left, and still stores new entries. Other servers see it as full.
    AlmostFull,
    /// It has been writing the same entries for long.
    Stalled,
    /// It stores no new entries.
    Full,
    /// It stores none either: it is read-only, or the data directory was removed.
    Unwritable,
}

impl DiskHealth {
    /// The value of the tag; none for a good disk.
    pub fn tag(self) -> Option<&'static str> {
        match self {
            DiskHealth::Good => None,
            DiskHealth::AlmostFull | DiskHealth::Full => Some("full"),
            DiskHealth::Stalled => Some("stalled"),
            DiskHealth::Unwritable => Some("unwritable"),
        }
    }

    /// Reads the tag of a member. Other trouble of a later version counts as a stalled disk.
    pub fn of(member: &Member) -> DiskHealth {
        match member.tags.get(DISK) {
            None => DiskHealth::Good,
            Some("full") => DiskHealth::Full,
            Some("unwritable") => DiskHealth::Unwritable,
            Some(_) => DiskHealth::Stalled,
        }
    }
}

/// Follows the health of this server's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    health: DiskHealth,
    /// When it was last as bad as that.
    found_at: Duration,
}

impl DiskWatch {
    /// To be called at each tick with the current state of the disk.
    pub fn update(&mut self, now: Duration, found: DiskHealth) {
        if found >= self.health || now >= self.found_at + BETTER_AFTER {
            self.health = found;
            self.found_at = now;
        }
    }

    /// The health, which remembers trouble for a while.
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
