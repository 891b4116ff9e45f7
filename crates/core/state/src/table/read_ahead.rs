//! Speeds up scans of tables that do not fit in the processor's cache.
//!
//! Rows lie in memory in the order in which they were written, so a scan in key order waits for a
//! cache miss on each row. A short loop that only touches a batch of rows lets the processor fetch
//! all of them at once.

use std::hint::black_box;
use std::iter;

use smallvec::SmallVec;

const BATCH_ROWS: usize = 32;

/// Yields the same rows, but first calls `read` on each batch to pull it into the processor's
/// cache. `read` should only touch one byte of each allocation that the scan will need.
pub(crate) fn read_ahead<'a, T: 'a, R>(
    rows: impl Iterator<Item = &'a T>,
    read: impl Fn(&T) -> R,
) -> impl Iterator<Item = &'a T> {
    let mut rows = rows.fuse();
    let next_batch = move || {
        let batch: SmallVec<[_; BATCH_ROWS]> = rows.by_ref().take(BATCH_ROWS).collect();
        for row in &batch {
            black_box(read(row));
        }
        (!batch.is_empty()).then_some(batch)
    };
    iter::from_fn(next_batch).flatten()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn all_rows_come_in_order_and_only_one_batch_is_read_ahead() {
        for count in [0, 1, BATCH_ROWS, BATCH_ROWS + 1, 3 * BATCH_ROWS] {
            let rows = Vec::from_iter(0..count);
            let reads = Cell::new(0);
            let scan = read_ahead(rows.iter(), |_| reads.set(reads.get() + 1));
            let scan = scan.inspect(|row| {
                assert_eq!(
                    reads.get(),
                    (*row + 1).next_multiple_of(BATCH_ROWS).min(count)
                );
            });
            assert!(scan.eq(&rows));
        }
    }
}
