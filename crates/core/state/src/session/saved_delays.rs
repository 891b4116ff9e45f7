//! The lock delays by the time that the cluster has run, for a server that starts from a snapshot.
//! A running server measures them on its own clock.

use serde::{Deserialize, Serialize};

use crate::event::Event;
use crate::ids::Key;
use crate::table::Set;

#[derive(Clone, Debug, Default)]
pub struct SavedDelays(pub(crate) Set<SavedDelay>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SavedDelay {
    end_ms: u64,
    length_ms: u64,
    key: Key,
}

impl SavedDelays {
    /// Each key with the milliseconds that remain of its delay.
    pub fn remaining(&self, now_ms: u64) -> impl Iterator<Item = (Key, u64)> {
        self.0.iter().filter_map(move |SavedDelay { end_ms, length_ms, key }| {
            Some((key.clone(), end_ms.checked_sub(now_ms)?.min(*length_ms)))
        })
    }

    /// True if an entry at this time would drop a delay.
    pub fn has_any_ended(&self, now_ms: u64) -> bool {
        self.0.get_min().is_some_and(|delay| delay.end_ms <= now_ms)
    }

    /// Adds the delays that an entry starts, and drops the ones that are over.
    pub(crate) fn record(&mut self, now_ms: u64, events: &[Event]) {
        for event in events {
            if let Event::Session { released, lock_delay_ms: length_ms @ 1.., .. } = event {
                let (end_ms, length_ms) = (now_ms.saturating_add(*length_ms), *length_ms);
                self.0.extend(released.iter().cloned().map(|key| SavedDelay {
                    end_ms,
                    length_ms,
                    key,
                }));
            }
        }
        while self.has_any_ended(now_ms) {
            self.0.remove_min();
        }
    }

    pub(crate) fn move_back(&mut self, by_ms: u64) {
        let moved =
            |it: &SavedDelay| SavedDelay { end_ms: it.end_ms.saturating_sub(by_ms), ..it.clone() };
        self.0 = self.0.iter().map(moved).collect();
    }
}
