//! What a server holds in order to lead. None of it is in the log: the next leader builds its own
//! from the state, and from what it hears.

use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};

use super::succession::Succession;
use super::write_delays::WriteDelays;
use crate::consensus::lease::Lease;
use crate::leader::Leader;

pub(super) struct Leadership {
    pub tasks: Leader,
    pub lease: Lease,
    pub transfer: Transfer,
    pub succession: Succession,
    pub health: MemberHealth,
}

impl Leadership {
    pub fn new(tasks: Leader, lease: Lease) -> Leadership {
        let (transfer, succession, health) = Default::default();
        Leadership {
            tasks,
            lease,
            transfer,
            succession,
            health,
        }
    }

    /// Another server may lead from now on.
    pub fn end(&mut self) {
        self.lease.revoke();
        self.transfer = Transfer::default();
    }
}

/// The health of the members, by Raft id.
#[derive(Default)]
pub(super) struct MemberHealth {
    /// Since when each healthy member is healthy.
    stable_since: SortedMap<u64, Duration>,
    /// When each member last answered this leader. It starts with the last message of any kind
    /// from before this server led it, so that a new member or leader has time for a first answer.
    pub answered_at: SortedMap<u64, Option<Duration>>,
    /// When members were last found unhealthy.
    pub checked_at: Duration,
    /// The members that were reported as failed, and those with a bad disk.
    pub failed: SortedSet<u64>,
    pub bad_disks: SortedSet<u64>,
}

impl MemberHealth {
    /// Records whether a member is healthy now.
    pub fn record(&mut self, id: u64, now: Duration, is_healthy: bool) {
        if is_healthy {
            self.stable_since.entry(id).or_insert(now);
        } else {
            self.stable_since.remove(&id);
        }
    }

    /// To be called while another server leads.
    pub fn forget(&mut self) {
        self.stable_since.clear();
        self.answered_at.clear();
    }

    /// How long a member has been healthy; none if it is not.
    pub fn stable_time(&self, id: u64, now: Duration) -> Option<Duration> {
        self.stable_since
            .get(&id)
            .map(|since| now.saturating_sub(*since))
    }
}

/// The end of this server's leadership.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// An operator asked for it, for the server with this Raft id or any, until this time.
    pub requested: Option<(Option<u64>, Duration)>,
    /// The last term in which another server was to take over. That server may do so at any later
    /// time, without waiting for the end of a lease. So the lease is not renewed in that term.
    pub term: u64,
    /// The term in which another server takes over because of a full disk, and until when writes
    /// wait for that.
    pub takeover: (u64, Duration),
    /// Shows whether another server is doing better than this one.
    pub delays: WriteDelays,
    /// The earliest time at which a leader with little space measures the delays again.
    pub probe_due: Duration,
}
