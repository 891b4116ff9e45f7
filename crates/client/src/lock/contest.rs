//! Decides the next step of a program that waits for a lock: when to read the key again, and how
//! long to keep retrying after errors. This module does no I/O, and takes the time as an argument.
//!
//! When the holder's session is invalidated, the servers refuse to grant the free lock for a while.
//! That time is the *lock-delay*.

use std::time::Duration;

use tribune_api::kv::KvPair;

use crate::error::Error;
use crate::watch::next_index;

/// What a program that waits for a lock has learned about the lock's key.
#[derive(Debug, Default)]
pub(super) struct LockWaiter {
    /// The index that the next query blocks on. Zero reads the current state without blocking.
    index: u64,
    /// True if the key was free at the last read, but the attempt to acquire it was refused.
    was_refused: bool,
}

/// The parameters of a read of the lock's key. If `index` is not zero, the read blocks for up to
/// `wait` until the key changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeyQuery {
    pub(super) index: u64,
    pub(super) wait: Duration,
}

/// Which session holds the lock's key, from the point of view of the waiting program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    This,
    Other,
    Nobody,
}

impl LockWaiter {
    /// Returns the parameters for the next read of the lock's key, or `None` if the time to wait
    /// for the lock has run out.
    ///
    /// If we do not know the key's current state, as at the start, this returns a non-blocking read
    /// even if `time_left` is zero. That lets a program with a timeout of zero acquire a free lock.
    pub(super) fn next_query(&self, time_left: Duration) -> Option<KeyQuery> {
        let needs_current_state = self.index == 0;
        if needs_current_state {
            return Some(KeyQuery {
                index: 0,
                wait: Duration::ZERO,
            });
        }
        if time_left.is_zero() {
            return None;
        }
        // The end of a lock-delay does not wake a blocking query, so the key must be polled.
        let wait = if self.was_refused {
            DELAY_WAIT
        } else {
            CHANGE_WAIT
        };
        Some(KeyQuery {
            index: self.index,
            wait: wait.min(time_left),
        })
    }

    /// Records the result of a read, and returns who holds the key.
    pub(super) fn see(&mut self, pair: Option<&KvPair>, index: u64, session: &str) -> Holder {
        self.index = next_index(self.index, index);
        self.was_refused = false;
        match pair.map(|pair| pair.session.as_str()) {
            None | Some("") => Holder::Nobody,
            Some(holder) if holder == session => Holder::This,
            Some(_) => Holder::Other,
        }
    }

    /// Records that the free key could not be acquired, because another program was faster or the
    /// lock-delay has not passed.
    pub(super) fn refused(&mut self) {
        self.was_refused = true;
    }

    /// Resets the blocking query's index after an error, so that the next read returns at once.
    /// That read may reach a different agent, for which the old index may not be valid.
    pub(super) fn failed(&mut self) {
        self.index = 0;
    }
}

/// Tracks since when requests have been failing without a success in between.
#[derive(Debug, Default)]
pub(super) struct Failures {
    since: Option<Duration>,
}

impl Failures {
    pub(super) fn reset(&mut self) {
        self.since = None;
    }

    /// Records an error, and returns true if the request should be retried.
    pub(super) fn allow_retry(&mut self, now: Duration, deadline: Duration, error: &Error) -> bool {
        let failing_since = *self.since.get_or_insert(now);
        // While an agent restarts, its node may be missing from the catalog. A session cannot be
        // created until the node is back.
        let is_temporary = error.is_transient() || is_node_missing(error);
        is_temporary && now < deadline && now < failing_since + FAILING_TIME_MAX
    }
}

/// Whether the servers refused a session because its node is not fully registered. Their response
/// says so only in its text.
fn is_node_missing(error: &Error) -> bool {
    let message = error.to_string();
    MISSING_NODE_MESSAGES
        .iter()
        .any(|text| message.contains(text))
}

/// The errors with which servers refuse a session whose node is not fully registered.
const MISSING_NODE_MESSAGES: [&str; 2] =
    ["Missing node registration", "Missing check 'serfHealth'"];
/// How long one read waits for the holder to release the key.
const CHANGE_WAIT: Duration = Duration::from_secs(15);
/// The polling interval during a lock-delay. It bounds how long the lock stays unused afterwards.
const DELAY_WAIT: Duration = Duration::from_millis(250);
/// How long failing requests are retried. This is far longer than an election or an agent's
/// restart takes.
const FAILING_TIME_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn held_by(session: &str) -> KvPair {
        KvPair {
            session: session.to_owned(),
            ..KvPair::default()
        }
    }

    #[test]
    fn a_held_key_is_watched_and_a_free_one_tried_again_soon() {
        let mut contest = LockWaiter::default();
        let query = |index, wait| Some(KeyQuery { index, wait });
        assert_eq!(contest.next_query(Duration::ZERO), query(0, Duration::ZERO));
        assert_eq!(
            contest.see(Some(&held_by("other")), 7, "own"),
            Holder::Other
        );
        assert_eq!(contest.next_query(60 * SECOND), query(7, CHANGE_WAIT));
        assert_eq!(contest.next_query(SECOND), query(7, SECOND));
        assert_eq!(contest.next_query(Duration::ZERO), None);
        // The holder's session ended: the lock-delay begins.
        for _ in 0..3 {
            assert_eq!(contest.see(Some(&held_by("")), 8, "own"), Holder::Nobody);
            contest.refused();
            assert_eq!(contest.next_query(60 * SECOND), query(8, DELAY_WAIT));
        }
        // The answer to the request that took the lock was lost.
        assert_eq!(contest.see(Some(&held_by("own")), 9, "own"), Holder::This);
        assert_eq!(contest.see(None, 10, "own"), Holder::Nobody);
        contest.failed();
        assert_eq!(contest.next_query(SECOND), query(0, Duration::ZERO));
    }

    #[test]
    fn errors_that_may_pass_are_borne_for_half_a_minute() {
        let mut failures = Failures::default();
        let mut allow = |now, deadline, status: u16| {
            let error = Error::refusal(status, b"");
            failures.allow_retry(now * SECOND, deadline * SECOND, &error)
        };
        assert!(allow(5, 99, 500) && allow(34, 99, 500));
        assert!(!allow(35, 99, 500), "too long");
        assert!(!allow(6, 99, 403), "it will not pass");
        assert!(!allow(6, 6, 500), "no time is left");
        failures.reset();
        let lost = Error::SessionLost("s".to_owned());
        assert!(failures.allow_retry(60 * SECOND, 99 * SECOND, &lost));
        let no_node = Error::refusal(500, b"apply failed: Missing node registration");
        assert!(failures.allow_retry(61 * SECOND, 99 * SECOND, &no_node));
    }
}
