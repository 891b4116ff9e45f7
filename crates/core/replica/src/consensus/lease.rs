//! The leader's read lease: the time during which it answers reads without asking its followers.
//! After a heartbeat, followers elect nobody else for an election timeout. The lease is a part of
//! that time, so the leader cannot have been replaced while it lasts.
//!
//! The lease starts when a heartbeat is sent that a majority later acknowledges, and runs on a
//! clock that includes suspension. A sole voter is its own majority. A jump of the clock revokes
//! the lease, so that after a suspension the replica takes a step before it answers reads.
//!
//! Invariant: a lease expires before the followers elect another leader. A follower that has just
//! started, and so knows no leader, also waits for an election timeout.

use std::time::Duration;

/// The lease of this server while it leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    /// The lease lasts half of the election timeout. The other half is a margin for clock drift.
    length: Duration,
    /// When the lease ends. It is zero if there is no lease.
    until: Duration,
    renewal: Option<Renewal>,
}

/// A heartbeat that will renew the lease once a majority has acknowledged it.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    number: u64,
    sent_at: Duration,
}

impl Lease {
    pub fn new(election_timeout: Duration) -> Lease {
        Lease {
            length: election_timeout / 2,
            until: Duration::ZERO,
            renewal: None,
        }
    }

    /// True if less than half of the lease is left, and no renewal is under way.
    pub fn is_renewal_due(&self, now: Duration) -> bool {
        self.renewal.is_none() && self.until < now + self.length / 2
    }

    /// Records that the heartbeat with this number is being sent to renew the lease.
    pub fn renew(&mut self, number: u64, now: Duration) {
        self.renewal = Some(Renewal {
            number,
            sent_at: now,
        });
    }

    /// Records that a majority acknowledged the heartbeat with this number. Returns true if that
    /// heartbeat was sent to renew the lease.
    pub fn acknowledge(&mut self, number: u64) -> bool {
        let Some(renewal) = self.renewal.take_if(|pending| pending.number == number) else {
            return false;
        };
        self.until = renewal.sent_at + self.length;
        true
    }

    /// Revokes the lease, because leadership was lost or the clock has jumped.
    pub fn revoke(&mut self) {
        self.until = Duration::ZERO;
        self.renewal = None;
    }

    /// The end of the lease, as time since the node started.
    pub fn until(&self) -> Duration {
        self.until
    }
}
