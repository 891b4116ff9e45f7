//! A cache that keeps what is in use, without a list of uses.
//!
//! It has two generations. New values, and old ones that are used, go to the young one. When that
//! has half of the limit, it becomes the old one, and the one before is dropped.
//! Invariant: the sizes of the values add up to at most `SIZE_MAX`. The user chooses their unit.

use std::collections::BTreeMap;

/// Values by key, each with its size.
#[derive(Debug)]
pub struct Cache<K, V, const SIZE_MAX: usize> {
    young: BTreeMap<K, (V, usize)>,
    old: BTreeMap<K, (V, usize)>,
    young_size: usize,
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
    /// What `read` takes from a value. It returns none for one that is outdated.
    pub fn find<T>(&mut self, key: &K, read: impl FnOnce(&mut V) -> Option<T>) -> Option<T> {
        if let Some((value, _)) = self.young.get_mut(key) {
            return read(value);
        }
        let (key, (mut value, size)) = self.old.remove_entry(key)?;
        let found = read(&mut value)?;
        self.insert(key, value, size);
        Some(found)
    }

    pub fn remove(&mut self, key: &K) {
        self.old.remove(key);
        self.young_size -= self.young.remove(key).map_or(0, |(_, size)| size);
    }

    /// Replaces the value of a key. One that is too large only removes the earlier one.
    pub fn insert(&mut self, key: K, value: V, size: usize) {
        self.remove(&key);
        if size > SIZE_MAX / 2 {
            return;
        }
        if self.young_size + size > SIZE_MAX / 2 {
            self.age();
        }
        self.young_size += size;
        self.young.insert(key, (value, size));
    }

    /// Drops the old generation, and begins a new one.
    pub fn age(&mut self) {
        self.old = std::mem::take(&mut self.young);
        self.young_size = 0;
    }

    /// The sum of all sizes.
    pub fn size(&self) -> usize {
        self.young_size + self.old.values().map(|(_, size)| size).sum::<usize>()
    }

    /// All values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.young
            .values()
            .chain(self.old.values())
            .map(|(value, _)| value)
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
