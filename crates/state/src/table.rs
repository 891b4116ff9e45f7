//! Persistent ordered tables: they share structure, so that a clone costs a few pointers.
//!
//! Only this file uses imbl; all tables and secondary indexes are built from these types.
//! Most keys are pairs, so that the entries of one first part are next to each other.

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

/// Compares, orders and hashes a type by one key, so that the three always agree.
macro_rules! compare_by_key {
    ($name:ty, |$it:ident| $key:expr) => {
        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                let [own, other] = [self, other].map(|$it| $key);
                own == other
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
                let [own, other] = [self, other].map(|$it| $key);
                own.cmp(&other)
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
