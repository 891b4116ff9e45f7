//! Persistent ordered tables: they share structure, so that a clone costs a few pointers.
//!
//! Only this file uses imbl; all tables and secondary indexes are built from these types.
//! Most keys are pairs, so that the entries of one first part are next to each other.

use std::cmp::Ordering;
use std::fmt::Debug;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};

/// An ordered map that clones in O(1).
pub type Table<K, V> = imbl::OrdMap<K, V>;

/// An ordered set that clones in O(1); rows that hold their own key, and secondary indexes.
pub type Set<T> = imbl::OrdSet<T>;

/// A queue that clones in O(1).
pub type Queue<T> = imbl::Vector<T>;

/// The rows whose keys begin with `first`, by the second part.
pub(crate) fn rows_of<A: Clone + Ord, B: Default + Ord, V>(
    table: &Table<(A, B), V>,
    first: A,
) -> impl Iterator<Item = &V> {
    let rows = table.range::<_, (A, B)>((first.clone(), B::default())..);
    rows.take_while(move |((key, _), _)| *key == first).map(|(_, row)| row)
}

/// The second parts of the pairs that begin with `first`.
pub(crate) fn seconds_of<A: Clone + Ord, B: Default + Ord>(
    set: &Set<(A, B)>,
    first: A,
) -> impl Iterator<Item = &B> {
    let pairs = set.range::<_, (A, B)>((first.clone(), B::default())..);
    pairs.take_while(move |(key, _)| *key == first).map(|(_, second)| second)
}

/// An order of rows by some of their fields.
pub(crate) trait Order: Clone + Debug {
    type Row: Clone + Debug;
    type Key<'a>: Copy;

    fn key(row: &Self::Row) -> Self::Key<'_>;
    fn compare(key: Self::Key<'_>, row: &Self::Row) -> Ordering;
}

/// Shared rows in an order. An entry is one pointer, where a [`Table`] also has a copy of the key.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowSet<O: Order>(Set<OrderedRow<O>>);

impl<O: Order> RowSet<O> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, key: O::Key<'_>) -> Option<&Arc<O::Row>> {
        self.0.get(&Lookup(key)).map(|it| &it.0)
    }

    /// The first row from a key on.
    pub fn first_from(&self, key: O::Key<'_>) -> Option<&Arc<O::Row>> {
        self.0.get_next(&Lookup(key)).map(|it| &it.0)
    }

    /// Returns the replaced row.
    pub fn insert(&mut self, row: &Arc<O::Row>) -> Option<Arc<O::Row>> {
        self.0.insert(OrderedRow(row.clone())).map(|it| it.0)
    }

    pub fn remove(&mut self, row: &O::Row) {
        self.0.remove(&Lookup(O::key(row)));
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<O::Row>> {
        self.0.iter().map(|it| &it.0)
    }

    pub fn starting_at<'a>(
        &'a self,
        key: O::Key<'_>,
    ) -> impl Iterator<Item = &'a Arc<O::Row>> + use<'a, O> {
        self.0.range(Lookup(key)..).map(|it| &it.0)
    }
}

#[derive(Clone, Debug)]
struct OrderedRow<O: Order>(Arc<O::Row>);

impl<O: Order> Ord for OrderedRow<O> {
    fn cmp(&self, other: &Self) -> Ordering {
        O::compare(O::key(&self.0), &other.0)
    }
}

impl<O: Order> PartialOrd for OrderedRow<O> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<O: Order> PartialEq for OrderedRow<O> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<O: Order> Eq for OrderedRow<O> {}

struct Lookup<'a, O: Order>(O::Key<'a>);

impl<O: Order> Comparable<OrderedRow<O>> for Lookup<'_, O> {
    fn compare(&self, row: &OrderedRow<O>) -> Ordering {
        O::compare(self.0, &row.0)
    }
}

impl<O: Order> Equivalent<OrderedRow<O>> for Lookup<'_, O> {
    fn equivalent(&self, row: &OrderedRow<O>) -> bool {
        self.compare(row).is_eq()
    }
}

/// Compares, orders and hashes a type by one key, so that the three always agree.
macro_rules! compare_by_key {
    ($name:ty, |$it:ident| $key:expr) => {
        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl Eq for $name {}

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Ord for $name {
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                let $it = self;
                let own = $key;
                let $it = other;
                own.cmp(&$key)
            }
        }

        impl std::hash::Hash for $name {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                let $it = self;
                std::hash::Hash::hash(&$key, state);
            }
        }
    };
}
pub(crate) use compare_by_key;
