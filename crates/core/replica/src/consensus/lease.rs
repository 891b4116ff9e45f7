//! A leader may have been replaced without knowing it, but asking the followers for each read is
//! slow. After a heartbeat they elect nobody else for an election timeout. So for a part of that
//! time, the lease, the leader answers default reads alone.
//!
//! It counts from the sending of a heartbeat that a majority acknowledged, on a clock that includes
//! suspension. The only voter is a majority. A gap in time ends every lease, so that the replica
//! makes a step before it answers reads after a suspension.
//! Invariant: a lease ends before the followers elect another leader. They also wait for an
//! election timeout after their own start, when they know no leader.

use std::time::Duration;

/// The lease of this server while it leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    /// The rest of the election timeout covers clocks that run apart.
    length: Duration,
    until: Duration,
    /// The number of the heartbeat that is to renew it, and when that was sent.
    renewal: Option<(u64, Duration)>,
}

impl Lease {
    pub fn new(election_timeout: Duration) -> Lease {
        Lease {
            length: election_timeout / 2,
            until: Duration::ZERO,
            renewal: None,
        }
    }

    /// True if a heartbeat must renew the lease.
    pub fn is_renewal_due(&self, now: Duration) -> bool {
        self.renewal.is_none() && self.until < now + self.length / 2
    }

    /// The heartbeat with this number is sent to renew the lease.
    pub fn renew(&mut self, number: u64, now: Duration) {
        self.renewal = Some((number, now));
    }

    /// A majority acknowledged the heartbeat with this number. True if it was for the lease.
    pub fn acknowledge(&mut self, number: u64) -> bool {
        let renewal = self.renewal.take_if(|(pending, _)| *pending == number);
        if let Some((_, sent)) = renewal {
            self.until = sent + self.length;
        }
        renewal.is_some()
    }

    /// Ends the lease, when leadership is lost or after a gap in time.
    pub fn revoke(&mut self) {
        self.until = Duration::ZERO;
        self.renewal = None;
    }

    /// The end of the lease, as time since the node started.
    pub fn until(&self) -> Duration {
        self.until
    }
}
