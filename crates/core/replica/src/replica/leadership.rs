//! The data that a server needs in order to lead. None of it is in the log: the next leader builds
//! its own from the state and from the messages that it receives.

use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};

use super::succession::ElectionRecord;
use super::write_delays::WriteDelays;
use crate::consensus::lease::Lease;
use crate::leader::Leader;

pub(super) struct Leadership {
    /// Proposes writes, expires sessions and removes obsolete data.
    pub tasks: Leader,
    pub lease: Lease,
    pub transfer: Transfer,
    /// How this server became the leader, for operators to see.
    pub succession: ElectionRecord,
    pub health: MemberHealth,
}

impl Leadership {
    pub fn new(tasks: Leader, lease: Lease) -> Leadership {
        Leadership {
            tasks,
            lease,
            transfer: Transfer::default(),
            succession: ElectionRecord::default(),
            health: MemberHealth::default(),
        }
    }

    /// Revokes the lease and forgets any transfer, because another server may lead from now on.
    pub fn end(&mut self) {
        self.lease.revoke();
        self.transfer = Transfer::default();
    }
}

/// The health of the members, by Raft id.
#[derive(Default)]
pub(super) struct MemberHealth {
    /// The time since which each healthy member has been healthy without interruption.
    stable_since: SortedMap<u64, Duration>,
    /// The time at which each member last responded to this leader. Until a member first responds,
    /// this is the time of its last message of any kind. Otherwise a member would look failed right
    /// after it has joined, or right after an election.
    ///
    /// A member has no entry until the leader has noted it. An entry of `None` means that no
    /// message at all has arrived from the member.
    pub answered_at: SortedMap<u64, Option<Duration>>,
    /// When the leader last checked for members that have become unhealthy. That check runs only
    /// once per `HEALTH_EVERY`, so that a single late message rarely makes a member count as
    /// unhealthy.
    pub checked_at: Duration,
    /// The members whose failure has already been reported to the operator.
    pub failed: SortedSet<u64>,
    /// The members whose full, stalled or unwritable disk has already been reported to the
    /// operator.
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

    /// Forgets since when each member has been healthy, and when it last responded. Call this when
    /// this server is not the leader.
    ///
    /// The sets `failed` and `bad_disks` are not touched here, because `members::report_failures`
    /// clears them.
    pub fn forget(&mut self) {
        self.stable_since.clear();
        self.answered_at.clear();
    }

    /// Returns how long a member has been healthy, or `None` if it is not healthy.
    pub fn stable_time(&self, id: u64, now: Duration) -> Option<Duration> {
        self.stable_since
            .get(&id)
            .map(|since| now.saturating_sub(*since))
    }
}

/// The progress of a transfer of leadership from this server to another.
///
/// An operator can ask for a transfer. A leader that is short of disk space also starts one itself,
/// and holds writes back while it waits for another server to take over. The `takeover_` fields
/// describe that wait.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    /// An operator's request to hand the leadership to another server, as `(successor,
    /// expires_at)`. `successor` is a Raft id, or `None` if any server will do.
    pub requested: Option<(Option<u64>, Duration)>,
    /// The last Raft term in which this server asked another server to take over as leader.
    ///
    /// A leader's read lease lets it answer reads without asking a majority. But the server that
    /// was asked may take over at any time, without waiting for the lease to expire. This server
    /// could then return outdated data, so it does not renew its lease for the rest of that term.
    pub term: u64,
    /// The Raft term in which this leader, short of disk space, last began to wait for another
    /// server to take over. It waits only once per term, so that writes are not delayed again and
    /// again if no server takes over.
    pub takeover_term: u64,
    /// A leader that is short of disk space holds writes back instead of failing them, because a
    /// server with more space may soon take over. This is the time at which it stops waiting. It
    /// applies only in the term `takeover_term`.
    pub takeover_until: Duration,
    /// How long each voter takes to store a log entry. This shows whether another server's disk is
    /// faster than the leader's.
    pub delays: WriteDelays,
    /// A leader that is short of disk space tries to hand the leadership to another voter, but
    /// never to one whose disk is too slow. If all candidates seemed too slow, the leader appends
    /// no-op entries to measure their write speed again. This is the earliest time for the next
    /// such measurement.
    pub probe_due: Duration,
}
