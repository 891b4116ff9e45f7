//! An ordered set whose clones share their memory. It is a [`Table`] without values.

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

    /// Iterates over the items from the highest to the lowest.
    pub fn descending(&self) -> impl Iterator<Item = &T> {
        self.0.descending().map(|(item, _)| item)
    }
}

impl<A: Stored + Ord, B: Stored + Ord + Default> Set<(A, B)> {
    /// Iterates over the second parts of the pairs whose first part is `first`. `B::default()` must
    /// be the smallest value of `B`.
    pub fn seconds_of(&self, first: A) -> impl Iterator<Item = &B> {
        let start = (first, B::default());
        let pairs = self.0.starting_at(&start);
        pairs.map_while(move |((found_first, second), _)| {
            let (wanted_first, _) = &start;
            (found_first == wanted_first).then_some(second)
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_those_of_one_first_part_in_order() {
        let mut set = Set::<(u8, u8)>::default();
        for pair in [(2, 7), (1, 9), (4, 0), (2, 0), (2, 7)] {
            set.insert(pair);
        }
        assert!(set.seconds_of(2).copied().eq([0, 7]));
        assert_eq!(set.seconds_of(3).next(), None);
    }
}
