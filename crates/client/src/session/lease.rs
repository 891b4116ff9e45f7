//! Computes how long a program may rely on a session. When a session is invalidated, nobody can
//! acquire its locks during the lock-delay, so the program is safe for that long after the session
//! was last confirmed. That period is the *lease*. This module does no I/O, and takes the time as
//! an argument: `now`, `sent_at` and the fields that end in `_at` are points in time on one clock.
//!
//! Invariant: a lease expires before another program can acquire one of the session's locks, and an
//! expired lease never becomes valid again.
//!
//! Source: Consul 2.1 documentation, "Sessions".

use std::time::Duration;

/// After a successful renewal of a session, this client assumes for a limited time that the session
/// is alive. It sends this many renewals during that time, so that a lost request does not make it
/// give up the session.
pub(crate) const RENEWALS: u32 = 3;
pub(crate) const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// A lock-delay below this value is treated as no delay. Programs set a tiny value when they want
/// to disable the delay.
///
/// A session can be invalidated at any moment, and only the lock-delay then keeps others from
/// taking its locks. To notice that in time, this client renews the session several times per
/// lock-delay. With a tiny lock-delay, it would flood the agent with renewals.
const LOCK_DELAY_MIN: Duration = Duration::from_millis(250);
/// The servers limit every lock-delay to this value.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// For a `Lock` whose session has no lock-delay, how long after each successful renewal the program
/// may assume that it still holds the lock.
///
/// Without a lock-delay, another program can take the lock as soon as the session is invalidated,
/// so some risk always remains. This value covers one common cause: the agent that handles the
/// renewals fails. Gossip needs two seconds to detect that failure, and only then is the session
/// invalidated. This value is shorter, so the program gives up its lock first.
const SPAN_WITHOUT_DELAY: Duration = Duration::from_millis(1500);
/// How soon a failed renewal is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The period during which a program may assume that its session is alive.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The session's time to live, or zero if it has none.
    ttl: Duration,
    /// How long the lease stays valid after the session was confirmed to be alive. It is normally a
    /// little less than the session's lock-delay, during which nobody else can acquire the
    /// session's locks even if the session ends. `lease_span` computes it.
    span: Duration,
    /// How long the program keeps relying on its session after the session was confirmed to be
    /// alive, if the lock-delay is zero or negligible. Normally the lock-delay determines that
    /// period, because it keeps other programs from taking over the locks of an ended session.
    fallback_span: Duration,
    /// When the last request that proved the session alive was sent. Using the send time is safe,
    /// because the servers handled the request later than that.
    confirmed_at: Duration,
    /// When to send the next renewal.
    next_renewal_at: Duration,
    /// True once the lease has been found to be expired. A renewal that succeeds afterwards does
    /// not make it valid again.
    was_over: bool,
}

impl Lease {
    /// Starts to track how long this client may assume that a newly created session is alive. That
    /// period (the lease) begins at `now`. Until it has expired, each successful renewal extends
    /// it, and so does any other response that the caller reports with [`Lease::confirmed`].
    pub(crate) fn new(now: Duration, ttl: Duration, lock_delay: Duration) -> Lease {
        let fallback_span = SPAN_WITHOUT_DELAY;
        let span = lease_span(ttl, lock_delay, fallback_span);
        let next_renewal_at = now + span / RENEWALS;
        Lease {
            ttl,
            span,
            fallback_span,
            confirmed_at: now,
            next_renewal_at,
            was_over: false,
        }
    }

    /// Starts a lease for a session that was created elsewhere, and that this client only keeps
    /// alive. The default lock-delay is assumed until the first renewal reports the real one.
    ///
    /// If the session turns out to have no lock-delay, each renewal extends the lease by the
    /// session's TTL, or by `SPAN_WITHOUT_DELAY` if it has no TTL.
    pub(crate) fn of_unknown(now: Duration, ttl: Duration) -> Lease {
        let fallback_span = ttl.max(SPAN_WITHOUT_DELAY);
        Lease {
            next_renewal_at: now,
            fallback_span,
            ..Lease::new(now, ttl, LOCK_DELAY_DEFAULT)
        }
    }

    /// Returns the time at which the lease expires, unless it is extended.
    pub(crate) fn end(&self) -> Duration {
        self.confirmed_at + self.span
    }

    pub(crate) fn is_over(&self, now: Duration) -> bool {
        self.was_over || now >= self.end()
    }

    pub(crate) fn next_renewal(&self) -> Duration {
        self.next_renewal_at
    }

    /// Schedules the next renewal after one has been sent. The schedule does not depend on the
    /// response, because the request may hang.
    pub(crate) fn sent(&mut self, now: Duration) {
        self.next_renewal_at = now + self.span / RENEWALS;
    }

    /// Records that a renewal of the session, which was sent at `sent_at`, has succeeded. This
    /// extends the time for which the session's locks can be relied on. `lock_delay` comes from the
    /// response, and determines by how much: nobody else can take the locks of an ended session
    /// until that delay has passed.
    pub(crate) fn renewed(&mut self, now: Duration, sent_at: Duration, lock_delay: Duration) {
        self.confirmed(now, sent_at);
        self.span = lease_span(self.ttl, lock_delay, self.fallback_span);
        self.next_renewal_at = self.next_renewal_at.min(sent_at + self.span / RENEWALS);
    }

    /// Records that a request, which was sent at `sent_at`, has proved the session to be alive. A
    /// lease that has already expired stays expired.
    pub(crate) fn confirmed(&mut self, now: Duration, sent_at: Duration) {
        self.was_over = self.is_over(now);
        self.confirmed_at = self.confirmed_at.max(sent_at);
    }

    /// Schedules an early retry after a failed renewal, because the agent may be back soon.
    pub(crate) fn failed(&mut self, now: Duration) {
        self.next_renewal_at = self.next_renewal_at.min(now + RETRY_PAUSE);
    }
}

/// Returns how long a program may rely on its session's locks after a successful renewal. The
/// result never exceeds the TTL, if there is one.
///
/// Even if the session is invalidated right after the renewal, nobody else can acquire its locks
/// during the lock-delay. So the result is slightly less than the lock-delay. If the lock-delay is
/// negligible, no period is completely safe, and we use `fallback_span`, a compromise that the
/// caller has chosen.
fn lease_span(ttl: Duration, lock_delay: Duration, fallback_span: Duration) -> Duration {
    let lock_delay = lock_delay.min(LOCK_DELAY_MAX);
    let safe_span = if lock_delay < LOCK_DELAY_MIN {
        fallback_span
    } else {
        // If the session has ended, other programs can acquire its locks once the lock-delay has
        // passed. Report the session as lost a tenth of the delay before that, so that this program
        // has time to stop its work.
        lock_delay - lock_delay / 10
    };
    if ttl.is_zero() {
        safe_span
    } else {
        safe_span.min(ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_lease_ends_before_the_lock_delay_and_the_ttl() {
        for (ttl, lock_delay, expected_ms) in [
            (15, 15, 13_500),
            (15, 2, 1_800),
            (10, 60, 10_000),
            (600, 600, 54_000),
            (0, 20, 18_000),
            (15, 0, 1_500),
        ] {
            let lease = Lease::new(SECOND, ttl * SECOND, lock_delay * SECOND);
            let end = SECOND + Duration::from_millis(expected_ms);
            assert_eq!(lease.end(), end, "TTL {ttl} s, lock-delay {lock_delay} s");
            assert!(lease.is_over(end) && !lease.is_over(end - Duration::from_nanos(1)));
        }
    }

    /// The servers may have ended the session just after they answered.
    #[test]
    fn a_renewal_counts_from_when_it_was_sent() {
        let mut lease = Lease::new(Duration::ZERO, 15 * SECOND, 10 * SECOND);
        assert_eq!(lease.next_renewal(), 3 * SECOND);
        lease.sent(3 * SECOND);
        lease.renewed(8 * SECOND, 3 * SECOND, 10 * SECOND);
        assert_eq!(lease.end(), 12 * SECOND);
        // An older renewal whose answer comes later.
        lease.renewed(9 * SECOND, 2 * SECOND, 10 * SECOND);
        assert_eq!(lease.end(), 12 * SECOND);
    }

    /// A program that was stopped, or whose machine slept, finds the answer of a renewal that it
    /// sent before. Somebody else may lead by now.
    #[test]
    fn an_answer_after_the_end_does_not_bring_a_lease_back() {
        let mut lease = Lease::new(Duration::ZERO, 15 * SECOND, 10 * SECOND);
        lease.sent(3 * SECOND);
        assert!(lease.is_over(9 * SECOND));
        lease.renewed(9 * SECOND, 9 * SECOND, 10 * SECOND);
        assert!(lease.is_over(9 * SECOND));
    }

    #[test]
    fn a_renewal_that_hangs_or_fails_does_not_delay_the_next() {
        let mut lease = Lease::new(Duration::ZERO, 15 * SECOND, 10 * SECOND);
        lease.sent(3 * SECOND);
        assert_eq!(lease.next_renewal(), 6 * SECOND);
        lease.failed(4 * SECOND);
        assert_eq!(lease.next_renewal(), 4 * SECOND + RETRY_PAUSE);
    }

    #[test]
    fn the_first_renewal_of_a_foreign_session_tells_its_lock_delay() {
        let mut lease = Lease::of_unknown(SECOND, 15 * SECOND);
        assert_eq!(lease.next_renewal(), SECOND);
        lease.sent(SECOND);
        lease.renewed(SECOND, SECOND, SECOND);
        assert_eq!(lease.end(), SECOND + Duration::from_millis(900));
        assert_eq!(lease.next_renewal(), SECOND + Duration::from_millis(300));
    }

    #[test]
    fn a_tiny_lock_delay_counts_as_none() {
        let tiny = Duration::from_millis(1);
        assert_eq!(
            Lease::new(Duration::ZERO, 15 * SECOND, tiny).end(),
            SPAN_WITHOUT_DELAY
        );
        let mut lease = Lease::of_unknown(Duration::ZERO, 15 * SECOND);
        lease.renewed(SECOND, SECOND, tiny);
        assert_eq!(lease.end(), 16 * SECOND);
    }

    #[test]
    fn every_lock_delay_leaves_a_tenth_of_itself_for_the_program_to_stop() {
        let delays = (250..=120_000).step_by(250).map(Duration::from_millis);
        for lock_delay in delays {
            let enforced = lock_delay.min(LOCK_DELAY_MAX);
            for ttl in [Duration::ZERO, 10 * SECOND, 600 * SECOND] {
                let mut lease = Lease::of_unknown(Duration::ZERO, ttl);
                lease.renewed(Duration::ZERO, Duration::ZERO, lock_delay);
                assert!(
                    lease.end() + enforced / 10 <= enforced,
                    "{lock_delay:?}, TTL {ttl:?}"
                );
            }
        }
    }
}
