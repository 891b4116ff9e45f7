//! A persistent set: a [`Table`] without values.

use std::fmt;

use super::map::{Stored, Table};

/// An ordered set that clones in O(1), for secondary indexes.
#[derive(Clone)]
pub(crate) struct Set<T>(Table<T, ()>);

impl<T: Stored + Ord> Set<T> {
    pub fn first(&self) -> Option<&T> {
        self.0.first().map(|(item, _)| item)
    }

    pub fn insert(&mut self, item: T) {
        self.0.insert(item, ());
    }

    pub fn remove(&mut self, item: &T) {
        self.0.remove(item);
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.keys()
    }

    /// The items, from the highest to the lowest.
    pub fn descending(&self) -> impl Iterator<Item = &T> {
        self.0.descending().map(|(item, _)| item)
    }
}

impl<A: Stored + Ord, B: Stored + Ord + Default> Set<(A, B)> {
    /// The second parts of the pairs that begin with `first`.
    pub fn seconds_of(&self, first: A) -> impl Iterator<Item = &B> {
        let start = (first, B::default());
        let pairs = self.0.starting_at(&start);
        pairs.map_while(move |((own, second), _)| (*own == start.0).then_some(second))
    }
}

impl<T> Default for Set<T> {
    fn default() -> Self {
        Set(Table::default())
    }
}

impl<T: Stored + Ord + fmt::Debug> fmt::Debug for Set<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.iter()).finish()
    }
}
