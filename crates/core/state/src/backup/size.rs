//! The size that a table has in a backup, updated with each write.

use serde::Serialize;

use crate::codec::encoded_bytes;

/// A running total of `Row::bytes` over the rows of a large table. An archive begins with its
/// length, and visiting millions of rows to compute that would take seconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupBytes(pub(super) u64);

impl BackupBytes {
    pub fn add(&mut self, row: &impl Serialize) {
        self.0 += Self::of(row);
    }

    /// Subtracts the size of a row that the table has removed or replaced, if there was one.
    pub fn remove(&mut self, row: Option<&impl Serialize>) {
        self.0 -= row.map_or(0, Self::of);
    }

    /// Returns the size of a row in a backup: its length prefix, its variant tag and its fields.
    fn of(row: &impl Serialize) -> u64 {
        (size_of::<u32>() + size_of::<u8>() + encoded_bytes(row)) as u64
    }
}
