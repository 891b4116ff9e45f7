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

/// When this load balancer first saw the current version of a host name's `NameRecord`, which tells
/// how long the record has been unchanged. `index`, the KV modify index, identifies that version.
struct FirstSeen {
    index: u64,
    at_ms: u64,
}

impl Ages {
    /// Remembers when this load balancer first saw the current version of each host name's
    /// `NameRecord` in `snapshot`, so that `age_ms` can tell how long a record has been unchanged.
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

    /// Returns how long this load balancer has seen the KV record of the host name `name` stay
    /// unchanged, as of the last snapshot passed to `observe`. Returns 0 if the name has no record.
    ///
    /// Retries and deletions are timed with this age, because the timestamps inside a record may
    /// come from a wrong clock.
    pub fn age_ms(&self, name: &str) -> u64 {
        self.first_seen
            .get(name)
            .map_or(0, |seen| self.elapsed_ms.saturating_sub(seen.at_ms))
    }
}
