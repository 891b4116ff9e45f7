//! A set of keys ordered by their deadlines. The core runs no timers. Instead, it stores deadlines
//! here and checks at each step which of them have passed.

use std::iter;
use std::ops::Bound;
use std::time::Duration;

use tribune_sorted::SortedMap;

/// Tracks at most one deadline for each key.
#[derive(Debug)]
pub struct Deadlines<K> {
    by_key: SortedMap<K, Duration>,
    /// The same entries as in `by_key`, as a set that is ordered by deadline.
    by_time: SortedMap<(Duration, K), ()>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Deadlines<K> {
        Deadlines {
            by_key: SortedMap::new(),
            by_time: SortedMap::new(),
        }
    }
}

impl<K: Clone + Ord> Deadlines<K> {
    pub fn get(&self, key: &K) -> Option<Duration> {
        self.by_key.get(key).copied()
    }

    /// Sets the deadline of a key, replacing its previous deadline.
    pub fn set(&mut self, key: K, deadline: Duration) {
        if let Some(old) = self.by_key.insert(key.clone(), deadline) {
            self.by_time.remove(&(old, key.clone()));
        }
        self.by_time.insert((deadline, key), ());
    }

    pub fn remove(&mut self, key: &K) {
        if let Some(deadline) = self.by_key.remove(key) {
            self.by_time.remove(&(deadline, key.clone()));
        }
    }

    /// Iterates over the deadlines and their keys, starting with the latest deadline.
    pub fn latest(&self) -> impl Iterator<Item = &(Duration, K)> {
        let no_limit = None;
        let last = self.last_before(no_limit);
        iter::successors(last, move |entry| self.last_before(Some(*entry)))
    }

    pub fn earliest(&self) -> Option<Duration> {
        let ((deadline, _key), _) = self.by_time.first_key_value()?;
        Some(*deadline)
    }

    /// Iterates in key order over the keys that are not less than `first`, with their deadlines.
    pub fn keys_from(&self, first: K) -> impl Iterator<Item = (&K, &Duration)> {
        self.by_key.iter_from::<K>(Bound::Included(&first))
    }

    /// Removes and returns the earliest deadline with its key, if it has passed.
    pub fn pop_expired(&mut self, now: Duration) -> Option<(Duration, K)> {
        if self.earliest()? > now {
            return None;
        }
        let ((deadline, key), ()) = self.by_time.pop_first()?;
        self.by_key.remove(&key);
        Some((deadline, key))
    }

    /// Returns the entry just before `limit` in time order, or the last entry if `limit` is `None`.
    fn last_before(&self, limit: Option<&(Duration, K)>) -> Option<&(Duration, K)> {
        let (entry, _) = self
            .by_time
            .last_where(|entry| limit.is_none_or(|limit| entry < limit))?;
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_come_first_and_the_earliest_expire_first() {
        let mut deadlines = Deadlines::<u64>::default();
        let mut expected = Vec::new();
        for key in 0..300 {
            let deadline = Duration::from_secs(key % 7);
            deadlines.set(key, Duration::MAX);
            deadlines.set(key, deadline);
            expected.push((deadline, key));
        }
        expected.sort();
        assert!(deadlines.latest().eq(expected.iter().rev()));
        assert!(deadlines.keys_from(298).map(|(key, _)| *key).eq([298, 299]));
        for entry in expected {
            assert_eq!(deadlines.pop_expired(Duration::MAX), Some(entry));
        }
        assert_eq!(deadlines.latest().next(), None);
    }
}
