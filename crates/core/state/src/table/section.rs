//! Lazy sequences of rows from many tables, for snapshots, backups and listings.
//!
//! A long series of calls to `chain` compiles each adapter again for each link. A vector of boxed
//! sections, flattened, gives the same items with one set of adapters.

use std::iter::{self, FromFn};

/// A sequence of rows as a boxed iterator. It boxes a closure, because a `Box<dyn Iterator>` would
/// also compile `size_hint`, `nth` and `advance_by` for every type of iterator that is put into it.
pub(crate) type Section<'a, T> = FromFn<Box<dyn FnMut() -> Option<T> + 'a>>;

/// Boxes an iterator of rows, so that it has the same type as iterators from other tables or from
/// other branches of a `match`.
pub(crate) fn section<'a, I>(rows: I) -> Section<'a, I::Item>
where
    I: IntoIterator,
    I::IntoIter: 'a,
{
    let mut rows = rows.into_iter();
    let next: Box<dyn FnMut() -> Option<I::Item> + 'a> = Box::new(move || rows.next());
    iter::from_fn(next)
}
