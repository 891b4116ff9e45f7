//! The size that a table has in a backup, updated with each write.

use serde::Serialize;

use crate::codec::encoded_bytes;

/// The sum of `Row::bytes` over large tables. An archive begins with its length, and to visit
/// millions of rows for that takes seconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupBytes(pub(super) u64);

impl BackupBytes {
    pub fn add(&mut self, row: &impl Serialize) {
        self.0 += Self::of(row);
    }

    /// Counts a row that its table has removed or replaced, if there was one.
    pub fn remove(&mut self, row: Option<&impl Serialize>) {
        self.0 -= row.map_or(0, Self::of);
    }

    /// The length, the number of the variant, and the fields.
    fn of(row: &impl Serialize) -> u64 {
        (size_of::<u32>() + size_of::<u8>() + encoded_bytes(row)) as u64
    }
}
