//! Lazy lists of the rows of many tables, for snapshots, backups and listings.
//!
//! A long series of calls to `chain` compiles each adapter again for each link. A vector of boxed
//! sections, flattened, gives the same items with one set of adapters.

use std::iter::{self, FromFn};

/// A list of rows, or a part of one, as a boxed iterator. A `Box<dyn Iterator>` would also compile
/// `size_hint`, `nth` and `advance_by` for each iterator that is put into it.
pub(crate) type Section<'a, T> = FromFn<Box<dyn FnMut() -> Option<T> + 'a>>;

/// Boxes any rows, so that they have the same type as the rows from another table or branch.
pub(crate) fn section<'a, I>(rows: I) -> Section<'a, I::Item>
where
    I: IntoIterator,
    I::IntoIter: 'a,
{
    let mut rows = rows.into_iter();
    let next: Box<dyn FnMut() -> Option<I::Item> + 'a> = Box::new(move || rows.next());
    iter::from_fn(next)
}
