//! Lazy lists of the rows of many tables, for snapshots and backups.
//!
//! A long series of calls to `chain` compiles each adapter again for each link. A vector of boxed
//! sections, flattened, gives the same items with one set of adapters.

/// The rows of one table, within a list of many.
pub(crate) fn section<'a, I>(rows: I) -> Box<dyn Iterator<Item = I::Item> + 'a>
where
    I: IntoIterator,
    I::IntoIter: 'a,
{
    Box::new(rows.into_iter())
}
