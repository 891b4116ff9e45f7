//! The lock delays by the time that the cluster has run, for a server that starts from a snapshot.
//! A running server measures them on its own clock.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::event::Event;
use crate::ids::Key;
use crate::table::Set;

#[derive(Clone, Debug, Default)]
pub struct SavedDelays(pub(crate) Set<SavedDelay>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, DeserializePositional)]
pub(crate) struct SavedDelay {
    end_ms: u64,
    length_ms: u64,
    key: Key,
}

impl SavedDelays {
    /// Each key with the milliseconds that remain of its delay.
    pub fn remaining(&self, now_ms: u64) -> impl Iterator<Item = (Key, u64)> {
        self.0.iter().filter_map(
            move |SavedDelay {
                      end_ms,
                      length_ms,
                      key,
                  }| {
                Some((key.clone(), end_ms.checked_sub(now_ms)?.min(*length_ms)))
            },
        )
    }

    /// True if an entry at this time would drop a delay.
    pub fn has_any_ended(&self, now_ms: u64) -> bool {
        self.0.first().is_some_and(|delay| delay.end_ms <= now_ms)
    }

    /// Adds the delays that an entry starts, and drops the ones that are over.
    pub(crate) fn record(&mut self, now_ms: u64, events: &[Event]) {
        for event in events {
            if let Event::Session {
                released,
                lock_delay_ms: length_ms @ 1..,
                ..
            } = event
            {
                let end_ms = now_ms.saturating_add(*length_ms);
                let length_ms = *length_ms;
                for key in released {
                    self.0.insert(SavedDelay {
                        end_ms,
                        length_ms,
                        key: key.clone(),
                    });
                }
            }
        }
        while let Some(ended) = self
            .0
            .first()
            .filter(|delay| delay.end_ms <= now_ms)
            .cloned()
        {
            self.0.remove(&ended);
        }
    }

    pub(crate) fn move_back(&mut self, by_ms: u64) {
        let before = std::mem::take(&mut self.0);
        for delay in before.iter() {
            let end_ms = delay.end_ms.saturating_sub(by_ms);
            self.0.insert(SavedDelay {
                end_ms,
                ..delay.clone()
            });
        }
    }
}
