//! `Table`, an ordered map that is persistent: a clone is cheap, and shares its memory with the
//! original until one of them changes.
//!
//! To keep the program small, all tables use the same machine code, that of `Tree<Entry>`. An
//! `Entry` hides the types of its key and value behind `dyn Any`, and the table casts them back.
//! That costs an allocation for each entry and two indirect calls for each comparison, and saves
//! about 90 kB of unoptimised code for each type of table.

use std::any::Any;
use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};

use super::tree::Tree;

/// The bounds on the keys and values that a [`Table`] can hold.
pub(crate) trait Stored: Clone + Send + Sync + 'static {}

impl<T: Clone + Send + Sync + 'static> Stored for T {}

/// An ordered map that clones in O(1).
#[derive(Clone)]
pub(crate) struct Table<K, V> {
    /// Invariant: each entry is a `(K, V)`.
    entries: Tree<Entry>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: Stored + Ord, V: Stored> Table<K, V> {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let entry = self.entries.get(&Self::lookup(key))?;
        Some(Self::value_of(entry))
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the entry with the lowest key.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.entries.first().map(Self::pair)
    }

    /// Returns the last entry whose key is less than `key`.
    pub fn last_before(&self, key: &K) -> Option<(&K, &V)> {
        self.entries.last_before(&Self::lookup(key)).map(Self::pair)
    }

    /// Inserts an entry, and returns the previous value of the key, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.entries.insert(Entry(Arc::new((key, value))))?;
        Some(Self::value_of(&old).clone())
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let old = self.entries.remove(&Self::lookup(key))?;
        Some(Self::value_of(&old).clone())
    }

    /// Changes the value of a key, if the key exists. The value is removed from the table while
    /// `change` runs, so `Arc::make_mut` copies it only if a clone of the table still shares it.
    pub fn update(&mut self, key: &K, change: impl FnOnce(&mut V)) {
        if let Some(mut value) = self.remove(key) {
            change(&mut value);
            self.insert(key.clone(), value);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter().map(Self::pair)
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.entries.iter().map(Self::key_of)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.iter().map(Self::value_of)
    }

    /// Iterates over the entries from the highest key to the lowest.
    pub fn descending(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.descending().map(Self::pair)
    }

    /// Iterates over the entries whose keys are not less than `key`.
    pub fn starting_at<'a>(
        &'a self,
        key: &K,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        self.entries.starting_at(&Self::lookup(key)).map(Self::pair)
    }

    /// Wraps a key so that the tree can compare it with its entries without knowing its type.
    fn lookup(key: &K) -> Lookup<'_> {
        Lookup {
            key,
            compare: |key, entry| downcast::<K>(key).cmp(Self::key_of(entry)),
        }
    }

    /// Casts an entry back to its key and value.
    fn pair(entry: &Entry) -> (&K, &V) {
        let (key, value) = downcast::<(K, V)>(entry.as_any());
        (key, value)
    }

    fn key_of(entry: &Entry) -> &K {
        let (key, _) = Self::pair(entry);
        key
    }

    fn value_of(entry: &Entry) -> &V {
        let (_, value) = Self::pair(entry);
        value
    }
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Table {
            entries: Tree::default(),
            types: PhantomData,
        }
    }
}

impl<K: Stored + Ord, V: Stored> FromIterator<(K, V)> for Table<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut table = Self::default();
        for (key, value) in pairs {
            table.insert(key, value);
        }
        table
    }
}

impl<K: Stored + Ord + fmt::Debug, V: Stored + fmt::Debug> fmt::Debug for Table<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

/// A key and a value whose types have been erased. Entries are ordered by their keys.
#[derive(Clone)]
struct Entry(Arc<dyn Pair>);

impl Entry {
    fn as_any(&self) -> &dyn Any {
        &*self.0
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.compare_keys(other.as_any())
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

/// A `(key, value)` tuple of any types.
trait Pair: Any + Send + Sync {
    /// Compares the keys of two pairs. `other` must have the same concrete type as `self`.
    fn compare_keys(&self, other: &dyn Any) -> Ordering;
}

impl<K: Stored + Ord, V: Stored> Pair for (K, V) {
    fn compare_keys(&self, other: &dyn Any) -> Ordering {
        let (key, _) = self;
        let (other_key, _) = downcast::<(K, V)>(other);
        K::cmp(key, other_key)
    }
}

/// A key of any type, and the function that compares it with the entries of its table.
struct Lookup<'a> {
    key: &'a dyn Any,
    compare: fn(&dyn Any, &Entry) -> Ordering,
}

impl Comparable<Entry> for Lookup<'_> {
    fn compare(&self, entry: &Entry) -> Ordering {
        (self.compare)(self.key, entry)
    }
}

impl Equivalent<Entry> for Lookup<'_> {
    fn equivalent(&self, entry: &Entry) -> bool {
        (self.compare)(self.key, entry).is_eq()
    }
}

#[expect(
    clippy::expect_used,
    reason = "a table accepts only keys and values of its own types"
)]
fn downcast<T: Any>(value: &dyn Any) -> &T {
    value
        .downcast_ref()
        .expect("all entries of a table have the same type")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_table_agrees_with_a_plain_map(
            steps in prop::collection::vec(any::<(u8, Option<u32>)>(), 0..400),
            key in any::<u8>(),
        ) {
            let mut table = Table::<u8, u32>::default();
            let mut model = BTreeMap::<u8, u32>::new();
            for (key, value) in steps {
                let (old, expected) = match value {
                    Some(value) => (table.insert(key, value), model.insert(key, value)),
                    None => (table.remove(&key), model.remove(&key)),
                };
                prop_assert_eq!(old, expected);
            }
            prop_assert_eq!(table.len(), model.len());
            prop_assert_eq!(table.get(&key), model.get(&key));
            prop_assert_eq!(table.first(), model.first_key_value());
            prop_assert_eq!(table.last_before(&key), model.range(..key).next_back());
            prop_assert!(table.iter().eq(model.iter()));
            prop_assert!(table.descending().eq(model.iter().rev()));
            prop_assert!(table.starting_at(&key).eq(model.range(key..)));
        }
    }

    #[test]
    fn an_update_owns_the_value_unless_a_clone_shares_it() {
        let mut table = Table::<u8, Arc<u32>>::default();
        table.insert(1, Arc::new(10));
        table.update(&1, |value| assert_eq!(Arc::strong_count(value), 1));

        let published = table.clone();
        table.update(&1, |value| *Arc::make_mut(value) += 1);
        assert_eq!(table.get(&1), Some(&Arc::new(11)));
        assert_eq!(published.get(&1), Some(&Arc::new(10)));
    }
}
