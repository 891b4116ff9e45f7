//! A cache that keeps recently used values without tracking the order of their use.
//!
//! The cache has two generations. New values, and old values that are used again, go into the young
//! generation. When the young generation fills half of the limit, it replaces the old generation,
//! whose values are dropped.
//!
//! Invariant: the sizes of the values add up to at most `SIZE_MAX`. The caller chooses the unit.

use std::collections::BTreeMap;

/// A map of recently used values whose sizes add up to at most `SIZE_MAX`.
#[derive(Debug)]
pub struct Cache<K, V, const SIZE_MAX: usize> {
    young: BTreeMap<K, Entry<V>>,
    old: BTreeMap<K, Entry<V>>,
    /// The total size of the values in `young`, the map of the most recently used values. When this
    /// size reaches half of `SIZE_MAX`, `young` replaces `old`, whose values are dropped.
    young_size: usize,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    size: usize,
}

impl<K, V, const SIZE_MAX: usize> Default for Cache<K, V, SIZE_MAX> {
    fn default() -> Self {
        Cache {
            young: BTreeMap::new(),
            old: BTreeMap::new(),
            young_size: 0,
        }
    }
}

impl<K: Ord, V, const SIZE_MAX: usize> Cache<K, V, SIZE_MAX> {
    /// Looks up a key and returns what `read` extracts from its value. A successful lookup protects
    /// the value from eviction for a while. `read` should return `None` for an outdated value, so
    /// that the value does not get that protection.
    pub fn find<T>(&mut self, key: &K, read: impl FnOnce(&mut V) -> Option<T>) -> Option<T> {
        if let Some(entry) = self.young.get_mut(key) {
            return read(&mut entry.value);
        }
        // Look among the values that are next in line for eviction (`old`). On a hit, move the
        // value to `young` so that it stays cached. If `read` rejects the value, drop it.
        let (key, Entry { mut value, size }) = self.old.remove_entry(key)?;
        let found = read(&mut value)?;
        self.insert(key, value, size);
        Some(found)
    }

    pub fn remove(&mut self, key: &K) {
        self.old.remove(key);
        if let Some(Entry { size, .. }) = self.young.remove(key) {
            self.young_size -= size;
        }
    }

    /// Sets the value of a key. A value larger than half of `SIZE_MAX` is not stored, but the key's
    /// previous value is still removed.
    pub fn insert(&mut self, key: K, value: V, size: usize) {
        self.remove(&key);
        if size > SIZE_MAX / 2 {
            return;
        }
        if self.young_size + size > SIZE_MAX / 2 {
            self.age();
        }
        self.young_size += size;
        self.young.insert(key, Entry { value, size });
    }

    /// Drops the values that have not been inserted or used since the previous call. The remaining
    /// values move from `young` to `old`, so the next call drops them too unless they are used
    /// again.
    pub fn age(&mut self) {
        self.old = std::mem::take(&mut self.young);
        self.young_size = 0;
    }

    /// Returns the total size of all cached values.
    pub fn size(&self) -> usize {
        self.young_size + self.old.values().map(|entry| entry.size).sum::<usize>()
    }

    /// Iterates over all cached values, whether or not they were used recently.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.young
            .values()
            .chain(self.old.values())
            .map(|entry| &entry.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_in_use_stay_and_the_size_is_bounded() {
        let mut cache = Cache::<usize, usize, 100>::default();
        for key in 0..300 {
            cache.insert(key, key % 9, key % 9);
            assert_eq!(cache.find(&0, |value| Some(*value)), Some(0), "{key}");
            assert!(cache.values().sum::<usize>() <= 100);
        }
        assert_eq!(cache.find(&1, |value| Some(*value)), None);
        cache.insert(0, 51, 51);
        assert_eq!(
            cache.find(&0, |value| Some(*value)),
            None,
            "no old value in its place"
        );
    }
}
