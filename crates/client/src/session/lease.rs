//! How long a program may rely on a session. If the session ends, nobody else can take its locks
//! during the lock-delay, so the program is safe that long after the last sign of life. The time is
//! an argument here.
//! Invariant: a lease ends before another program can hold a lock of the session, and a lease that
//! is over never begins again.
//!
//! Source: Consul 2.1 documentation, "Sessions".

use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Lease {
    ttl: Duration,
    /// How long it lasts after a sign of life.
    span: Duration,
    /// The span if the session has no lock-delay to rely on.
    span_without_delay: Duration,
    /// When the last request was sent that showed the session alive. Servers saw it later.
    confirmed: Duration,
    /// When to send the next renewal.
    next: Duration,
    was_over: bool,
}

impl Lease {
    /// The lease of a session without a lock. [`Lease::confirmed`] follows with its first one.
    pub(crate) fn new(now: Duration, ttl: Duration, lock_delay: Duration) -> Lease {
        let span_without_delay = SPAN_WITHOUT_DELAY;
        let span = span(ttl, lock_delay, span_without_delay);
        let next = now + span / RENEWALS;
        Lease {
            ttl,
            span,
            span_without_delay,
            confirmed: now,
            next,
            was_over: false,
        }
    }

    /// The lease of a session whose lock-delay is not known. The first renewal tells it. If it has
    /// none, the lease lasts for the TTL.
    pub(crate) fn of_unknown(now: Duration, ttl: Duration) -> Lease {
        let span_without_delay = ttl.max(SPAN_WITHOUT_DELAY);
        Lease {
            next: now,
            span_without_delay,
            ..Lease::new(now, ttl, LOCK_DELAY_DEFAULT)
        }
    }

    pub(crate) fn end(&self) -> Duration {
        self.confirmed + self.span
    }

    pub(crate) fn is_over(&self, now: Duration) -> bool {
        self.was_over || now >= self.end()
    }

    pub(crate) fn next_renewal(&self) -> Duration {
        self.next
    }

    /// A renewal is on its way. The next one does not wait for its answer: it may hang.
    pub(crate) fn sent(&mut self, now: Duration) {
        self.next = now + self.span / RENEWALS;
    }

    /// A renewal worked.
    pub(crate) fn renewed(&mut self, now: Duration, sent: Duration, lock_delay: Duration) {
        self.confirmed(now, sent);
        self.span = span(self.ttl, lock_delay, self.span_without_delay);
        self.next = self.next.min(sent + self.span / RENEWALS);
    }

    /// An answer shows that the session was alive after this request was sent.
    pub(crate) fn confirmed(&mut self, now: Duration, sent: Duration) {
        self.was_over = self.is_over(now);
        self.confirmed = self.confirmed.max(sent);
    }

    /// A renewal failed. The agent may be back in a moment.
    pub(crate) fn failed(&mut self, now: Duration) {
        self.next = self.next.min(now + RETRY_PAUSE);
    }
}

fn span(ttl: Duration, lock_delay: Duration, without_delay: Duration) -> Duration {
    let safe = match lock_delay.min(LOCK_DELAY_MAX) {
        lock_delay if lock_delay < LOCK_DELAY_MIN => without_delay,
        // The rest is for the program to stop.
        lock_delay => lock_delay - lock_delay / 10,
    };
    if ttl.is_zero() { safe } else { safe.min(ttl) }
}

/// The renewals within a span, so that two can be lost.
pub(crate) const RENEWALS: u32 = 3;
pub(crate) const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// Programs set a shorter one to have none. Renewals could not keep up with it.
const LOCK_DELAY_MIN: Duration = Duration::from_millis(250);
/// Servers apply no longer one.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// Without a lock-delay nothing is certain. Other agents need two seconds to notice that one has
/// failed, which ends its sessions.
const SPAN_WITHOUT_DELAY: Duration = Duration::from_millis(1500);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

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
