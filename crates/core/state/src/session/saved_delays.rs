//! Stores lock delays in the replicated state. A *lock delay* keeps a key from being locked for a
//! while after the session that held it has ended.
//!
//! The saved delays let a server that starts from a snapshot honour those that are still in effect.
//! A running server measures lock delays on its own clock instead. All times in this file count how
//! long the cluster has run.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::event::Event;
use crate::ids::Key;
use crate::table::Set;

/// The lock delays that are in effect, sorted by the time at which they expire.
#[derive(Clone, Debug, Default)]
pub struct SavedDelays(pub(crate) Set<SavedDelay>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, DeserializePositional)]
pub(crate) struct SavedDelay {
    /// When the delay ends. This field comes first, so that delays are sorted by it.
    end_ms: u64,
    /// The full length of the delay, which limits the remaining time if the clock goes back.
    length_ms: u64,
    key: Key,
}

impl SavedDelays {
    /// Returns each key that is under a lock delay, with the milliseconds that remain.
    pub fn remaining(&self, now_ms: u64) -> impl Iterator<Item = (Key, u64)> {
        self.0.iter().filter_map(move |delay| {
            let remaining_ms = delay.end_ms.checked_sub(now_ms)?;
            Some((delay.key.clone(), remaining_ms.min(delay.length_ms)))
        })
    }

    /// True if one of the stored lock delays has expired by `now_ms`. Expired delays are removed
    /// only while a log entry is being applied, so the leader uses this to decide whether to write
    /// an entry for that purpose.
    pub fn has_any_ended(&self, now_ms: u64) -> bool {
        self.0.first().is_some_and(|delay| delay.end_ms <= now_ms)
    }

    /// Starts a lock delay for each key that a session released in `events`, and removes the lock
    /// delays that have expired.
    pub(crate) fn record(&mut self, now_ms: u64, events: &[Event]) {
        for event in events {
            if let Event::Session {
                released,
                lock_delay_ms,
                ..
            } = event
                && *lock_delay_ms > 0
            {
                let length_ms = *lock_delay_ms;
                let end_ms = now_ms.saturating_add(length_ms);
                for key in released {
                    self.0.insert(SavedDelay {
                        end_ms,
                        length_ms,
                        key: key.clone(),
                    });
                }
            }
        }
        self.remove_ended(now_ms);
    }

    fn remove_ended(&mut self, now_ms: u64) {
        while let Some(earliest) = self.0.first()
            && earliest.end_ms <= now_ms
        {
            let expired = earliest.clone();
            self.0.remove(&expired);
        }
    }

    /// Moves the end of every delay back by `by_ms`, after the clock has been set back that far.
    pub(crate) fn move_back(&mut self, by_ms: u64) {
        let old_delays = std::mem::take(&mut self.0);
        for delay in old_delays.iter() {
            let end_ms = delay.end_ms.saturating_sub(by_ms);
            self.0.insert(SavedDelay {
                end_ms,
                ..delay.clone()
            });
        }
    }
}
