//! A client may go on working before it notices that its session has ended. A lock delay gives it
//! time to stop: for a while, nobody else may lock the keys that the session held.
//!
//! Every server records the lock delays on its own clock when it applies the end of a session. The
//! leader enforces them, and sends them along when it offers a snapshot.
//!
//! After a restart, a server finds the delays in its snapshot and its log. Each runs for the time
//! that it had left at the last log entry. A data format older than `LEVEL_EXPIRY` does not record
//! that time, so the server then uses its wall clock.

use std::time::Duration;

use serde::Serialize;
use tribune_positional::DeserializePositional;
use tribune_state::deadlines::Deadlines;
use tribune_state::{Event, Key, View};

/// When the leader tells a follower to fetch a snapshot, the message also lists the running lock
/// delays. This limits the total size of the keys in that list. If not all delays fit, the follower
/// is not told about those that expire soonest.
const OFFER_BYTES_MAX: usize = 256 << 10;

/// A running lock delay, in the form in which it is sent to another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct LockDelay {
    /// A key that was locked by a session which has ended. Nobody may lock it until the lock delay
    /// expires, so that the former holder has time to stop its work.
    pub key: Key,
    /// The time until the lock delay expires, in milliseconds.
    pub left_ms: u64,
}

/// The time at which the lock delay of each key expires. The times are on this server's monotonic
/// clock, which starts at zero with the process, so a jump of the wall clock cannot end a delay
/// early.
#[derive(Debug, Default)]
pub(crate) struct LockDelays(Deadlines<Key>);

impl LockDelays {
    /// Loads the lock delays that are stored in the state `view`. Call this when the server starts.
    ///
    /// `now_ms` is the current time, and must be on the same clock as the stored deadlines. Newer
    /// data formats store deadlines as the number of milliseconds for which the cluster has run.
    /// Older formats store wall-clock times.
    pub fn saved(view: &View, now_ms: u64) -> LockDelays {
        let mut delays = LockDelays::default();
        let remaining = view.sessions().lock_delays.remaining(now_ms);
        // `delays` stores when each lock delay ends, on a monotonic clock that starts at zero with
        // the process. The process has only just started, so a delay with `left_ms` to run ends at
        // `left_ms` on that clock.
        for (key, left_ms) in remaining {
            delays.0.set(key, Duration::from_millis(left_ms));
        }
        delays
    }

    /// Starts a lock delay for each key that was released because its session ended.
    pub fn apply_events(&mut self, now: Duration, events: &[Event]) {
        for event in events {
            if let Event::Session {
                removed: true,
                released,
                lock_delay_ms,
                ..
            } = event
            {
                let end = now + Duration::from_millis(*lock_delay_ms);
                for key in released.iter() {
                    self.0.set(key.clone(), end);
                }
            }
        }
    }

    /// Restores lock delays after a restart, while the server replays its log. `events` are the
    /// changes that one log entry made, and `age_ms` is how long ago that entry was written. If the
    /// entry ended a session, the session's keys get whatever remains of their lock delay.
    pub fn replay_events(&mut self, age_ms: u64, events: Vec<Event>) {
        for event in events {
            if let Event::Session {
                removed: true,
                released,
                lock_delay_ms,
                ..
            } = event
                && let Some(left_ms) = lock_delay_ms.checked_sub(age_ms)
            {
                let end = Duration::from_millis(left_ms);
                for key in released {
                    self.0.set(key, end);
                }
            }
        }
    }

    /// Returns the lock delays that have not expired yet, for the leader to send to a follower that
    /// must fetch a snapshot. That follower skips the log entries that started the delays, but has
    /// to enforce the delays if it becomes the leader.
    pub fn for_offer(&self, now: Duration) -> Vec<LockDelay> {
        let mut key_bytes = 0;
        let mut delays = Vec::new();
        // `latest` yields the delays in descending order of their expiry time. Once the loop
        // reaches an expired delay, all remaining ones have expired too.
        for (end, key) in self.0.latest() {
            key_bytes += key.as_bytes().len();
            if *end <= now || key_bytes > OFFER_BYTES_MAX {
                break;
            }
            let left_ms = u64::try_from((*end - now).as_millis()).unwrap_or(u64::MAX);
            delays.push(LockDelay {
                key: key.clone(),
                // Round up, so that the lock delay does not end earlier on the follower than on the
                // leader.
                left_ms: left_ms + 1,
            });
        }
        delays
    }

    /// Adds the lock delays that the leader sent. A delay that is already known is never shortened.
    pub fn add(&mut self, now: Duration, delays: Vec<LockDelay>) {
        for LockDelay { key, left_ms } in delays {
            let end = now + Duration::from_millis(left_ms);
            if self.0.get(&key).is_none_or(|known_end| known_end < end) {
                self.0.set(key, end);
            }
        }
    }

    /// True during the lock delay of a key.
    pub fn contains(&self, now: Duration, key: &Key) -> bool {
        self.0.get(key).is_some_and(|end| end > now)
    }

    /// Removes the lock delays that are over.
    pub fn expire(&mut self, now: Duration) {
        while self.0.pop_expired(now).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_server_learns_the_rest_of_each_lock_delay() {
        let mut leader = LockDelays::default();
        let mut follower = LockDelays::default();
        let delay = |key: &str, left_ms| LockDelay {
            key: key.into(),
            left_ms,
        };
        let second = Duration::from_secs(1);
        leader.add(
            Duration::ZERO,
            vec![delay("short", 900), delay("long", 5_000)],
        );
        follower.add(second, vec![delay("long", 9_000)]);
        assert_eq!(leader.for_offer(second), [delay("long", 4_001)]);
        follower.add(second, leader.for_offer(second));
        assert!(
            follower.contains(9 * second, &"long".into()),
            "the longer one counts"
        );
        assert!(!follower.contains(second, &"short".into()));
    }

    #[test]
    fn an_offer_has_the_longest_lock_delays_up_to_its_limit() {
        let mut leader = LockDelays::default();
        let key = |n: u64| Key::from(vec![u8::try_from(n).unwrap(); 1 << 17].as_slice());
        let delays = (1..=9).map(|n| LockDelay {
            key: key(n),
            left_ms: n,
        });
        leader.add(Duration::ZERO, delays.collect());
        let sent = leader.for_offer(Duration::ZERO);
        assert!(sent.iter().map(|delay| &delay.key).eq([&key(9), &key(8)]));
    }
}
