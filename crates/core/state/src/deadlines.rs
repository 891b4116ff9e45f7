//! Keys with a deadline each, in order of time. The core has no timers that run: it keeps times
//! here, and asks at each step which of them have passed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The deadlines of keys. A key has at most one.
#[derive(Debug)]
pub struct Deadlines<K> {
    by_key: BTreeMap<K, Duration>,
    by_time: BTreeSet<(Duration, K)>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Deadlines<K> {
        Deadlines { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Clone + Ord> Deadlines<K> {
    pub fn get(&self, key: &K) -> Option<Duration> {
        self.by_key.get(key).copied()
    }

    /// Sets the deadline of a key, which replaces an earlier one.
    pub fn set(&mut self, key: K, deadline: Duration) {
        if let Some(old) = self.by_key.insert(key.clone(), deadline) {
            self.by_time.remove(&(old, key.clone()));
        }
        self.by_time.insert((deadline, key));
    }

    pub fn remove(&mut self, key: &K) {
        if let Some(deadline) = self.by_key.remove(key) {
            self.by_time.remove(&(deadline, key.clone()));
        }
    }

    /// The keys with their deadlines, the latest first.
    pub fn latest(&self) -> impl Iterator<Item = &(Duration, K)> {
        self.by_time.iter().rev()
    }

    pub fn earliest(&self) -> Option<Duration> {
        self.by_time.first().map(|(deadline, _)| *deadline)
    }

    /// The keys from this one on.
    pub fn keys_from(&self, first: K) -> impl Iterator<Item = (&K, &Duration)> {
        self.by_key.range(first..)
    }

    /// Removes and returns the earliest deadline with its key, if it has passed.
    pub fn pop_expired(&mut self, now: Duration) -> Option<(Duration, K)> {
        self.earliest().filter(|deadline| *deadline <= now)?;
        self.by_time.pop_first().inspect(|(_, key)| _ = self.by_key.remove(key))
    }
}
