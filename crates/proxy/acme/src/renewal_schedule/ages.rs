//! Measures on a monotonic clock how long this balancer has seen each host name's certificate
//! record unchanged in the KV store. The times inside a record cannot be used for that: they come
//! from the wall clock of some balancer, which may have been wrong.

use std::collections::HashMap;

use crate::snapshot::Snapshot;

#[derive(Default)]
pub(crate) struct Ages {
    first_seen: HashMap<String, FirstSeen>,
    /// The time on the monotonic clock at the last call of `observe`.
    elapsed_ms: u64,
}

/// When this balancer first saw a host name's `NameRecord` with the KV modify index `index`.
struct FirstSeen {
    index: u64,
    at_ms: u64,
}

impl Ages {
    /// Notes the time for each host name whose record in `snapshot` is new or has changed.
    /// `elapsed_ms` is the current time on a monotonic clock.
    pub fn observe(&mut self, snapshot: &Snapshot, elapsed_ms: u64) {
        self.elapsed_ms = elapsed_ms;
        self.first_seen.retain(|name, seen| {
            snapshot
                .names
                .get(name)
                .is_some_and(|record| record.index == seen.index)
        });
        for (name, record) in &snapshot.names {
            if !self.first_seen.contains_key(name) {
                let seen = FirstSeen {
                    index: record.index,
                    at_ms: elapsed_ms,
                };
                self.first_seen.insert(name.clone(), seen);
            }
        }
    }

    /// Returns how long the `NameRecord` (the certificate state in the KV store) of the host name
    /// `name` had been unchanged when `observe` was last called. Returns 0 if the name had no
    /// `NameRecord`.
    pub fn age_ms(&self, name: &str) -> u64 {
        self.first_seen
            .get(name)
            .map_or(0, |seen| self.elapsed_ms.saturating_sub(seen.at_ms))
    }
}
