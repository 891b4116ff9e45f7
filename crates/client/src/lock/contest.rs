//! What a program that wants a lock does next: when it looks at the key again, and how long it goes
//! on after errors. It sends nothing, and the time is an argument.

use std::time::Duration;

use tribune_api::kv::KvPair;

use crate::error::Error;
use crate::watch::next_index;

/// What is known of the key.
#[derive(Debug, Default)]
pub(super) struct Contest {
    /// The index of the last answer; zero reads the present state.
    index: u64,
    /// The key was free, and could not be taken.
    was_refused: bool,
}

/// A read of the key. With an index it waits for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Look {
    pub(super) index: u64,
    pub(super) wait: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    This,
    Other,
    Nobody,
}

impl Contest {
    /// The next read; none if no time is left. The first one is always made.
    pub(super) fn next_look(&self, left: Duration) -> Option<Look> {
        if self.index == 0 {
            return Some(Look {
                index: 0,
                wait: Duration::ZERO,
            });
        }
        // The end of a lock-delay changes nothing that a read could wait for.
        let wait = if self.was_refused {
            DELAY_WAIT
        } else {
            CHANGE_WAIT
        };
        (!left.is_zero()).then_some(Look {
            index: self.index,
            wait: wait.min(left),
        })
    }

    /// Learns from an answer who holds the key.
    pub(super) fn see(&mut self, pair: Option<&KvPair>, index: u64, session: &str) -> Holder {
        self.index = next_index(self.index, index);
        self.was_refused = false;
        match pair.map(|pair| pair.session.as_str()) {
            None | Some("") => Holder::Nobody,
            Some(holder) if holder == session => Holder::This,
            Some(_) => Holder::Other,
        }
    }

    /// The free key could not be taken: another was faster, or its lock-delay has not passed.
    pub(super) fn refused(&mut self) {
        self.was_refused = true;
    }

    /// After an error the agent may be another one, with other indexes.
    pub(super) fn failed(&mut self) {
        self.index = 0;
    }
}

/// The errors since the last success.
#[derive(Debug, Default)]
pub(super) struct Failures {
    since: Option<Duration>,
}

impl Failures {
    pub(super) fn end(&mut self) {
        self.since = None;
    }

    /// Whether to try again after an error.
    pub(super) fn allow_retry(&mut self, now: Duration, deadline: Duration, error: &Error) -> bool {
        let since = *self.since.get_or_insert(now);
        // While an agent restarts, the catalog lacks its node.
        let is_restart = NO_NODE.iter().any(|text| error.to_string().contains(text));
        (error.is_transient() || is_restart) && now < deadline && now < since + FAILING_TIME_MAX
    }
}

const NO_NODE: [&str; 2] = ["Missing node registration", "Missing check 'serfHealth'"];
/// How long one read waits for the holder to release the key.
const CHANGE_WAIT: Duration = Duration::from_secs(15);
/// The time between two attempts during a lock-delay, and so the most that the lock is free.
const DELAY_WAIT: Duration = Duration::from_millis(250);
/// Far longer than an election or the restart of an agent.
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
        let mut contest = Contest::default();
        let look = |index, wait| Some(Look { index, wait });
        assert_eq!(contest.next_look(Duration::ZERO), look(0, Duration::ZERO));
        assert_eq!(
            contest.see(Some(&held_by("other")), 7, "own"),
            Holder::Other
        );
        assert_eq!(contest.next_look(60 * SECOND), look(7, CHANGE_WAIT));
        assert_eq!(contest.next_look(SECOND), look(7, SECOND));
        assert_eq!(contest.next_look(Duration::ZERO), None);
        // The holder's session ended: the lock-delay begins.
        for _ in 0..3 {
            assert_eq!(contest.see(Some(&held_by("")), 8, "own"), Holder::Nobody);
            contest.refused();
            assert_eq!(contest.next_look(60 * SECOND), look(8, DELAY_WAIT));
        }
        // The answer to the request that took the lock was lost.
        assert_eq!(contest.see(Some(&held_by("own")), 9, "own"), Holder::This);
        assert_eq!(contest.see(None, 10, "own"), Holder::Nobody);
        contest.failed();
        assert_eq!(contest.next_look(SECOND), look(0, Duration::ZERO));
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
        failures.end();
        let lost = Error::SessionLost("s".to_owned());
        assert!(failures.allow_retry(60 * SECOND, 99 * SECOND, &lost));
        let no_node = Error::refusal(500, b"apply failed: Missing node registration");
        assert!(failures.allow_retry(61 * SECOND, 99 * SECOND, &no_node));
    }
}
