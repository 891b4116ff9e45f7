//! Copies a snapshot file of the leader while the log goes on. The file is large and the copy can
//! break off at any point, but recovery must never find half a snapshot. So the parts go into a
//! temporary file, which gets its final name last.
//!
//! The caller moves the parts between the servers. Invariant: until the whole file is verified and
//! durable, only the temporary file changes.

use super::{
    DOWNLOAD_BYTES_MAX, SnapshotError, SnapshotMeta, SnapshotReader, file_name, open, publish,
};
use crate::disk::{Disk, DiskError, remove_if_there};

/// It differs from the temporary name of a snapshot that this server writes itself, because both
/// can happen at the same time.
const TEMPORARY_NAME: &str = "tmp-snap-download";

/// A snapshot that this server copies. Run only one at a time, and end it with
/// [`SnapshotDownload::finish`] or [`SnapshotDownload::cancel`].
#[derive(Debug)]
pub struct SnapshotDownload {
    index: u64,
    term: u64,
    file_bytes: u64,
    offset: u64,
}

impl SnapshotDownload {
    /// Begins the copy of a file of `file_bytes`. Writes nothing yet.
    ///
    /// # Errors
    /// If the file is longer than [`DOWNLOAD_BYTES_MAX`].
    pub fn new(index: u64, term: u64, file_bytes: u64) -> Result<SnapshotDownload, SnapshotError> {
        if file_bytes > DOWNLOAD_BYTES_MAX {
            let what = "file";
            let bytes_max = DOWNLOAD_BYTES_MAX;
            return Err(SnapshotError::TooLong {
                what,
                bytes: file_bytes,
                bytes_max,
            });
        }
        Ok(SnapshotDownload {
            index,
            term,
            file_bytes,
            offset: 0,
        })
    }

    /// The offset of the next part. It is the length of the file once all parts are there.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Writes the next part.
    ///
    /// # Errors
    /// [`SnapshotError::WrongPart`] if it is empty, does not begin at [`SnapshotDownload::offset`],
    /// or is too long. Also if the disk fails. The offset is unchanged then, so that the caller can
    /// repeat the part.
    pub fn put(
        &mut self,
        disk: &mut dyn Disk,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), SnapshotError> {
        let expected = self.offset;
        let len = bytes.len() as u64;
        if offset != expected || len == 0 || len > self.file_bytes - expected {
            return Err(SnapshotError::WrongPart {
                offset,
                bytes: bytes.len(),
                expected,
            });
        }
        if offset == 0 {
            remove_if_there(disk, TEMPORARY_NAME)?;
            disk.create(TEMPORARY_NAME, 0)?;
        }
        disk.write(TEMPORARY_NAME, offset, bytes)?;
        self.offset += len;
        Ok(())
    }

    /// Syncs and verifies the file, and gives it its final name. Then removes old snapshots as
    /// [`super::write`] does. The reader is at the first chunk. Next, append a batch that resets
    /// the log to the snapshot. After a crash before that, recovery resets it.
    ///
    /// # Errors
    /// If the file is incomplete, damaged or another snapshot, or the disk fails. The temporary
    /// file is removed then. The process must stop if [`SnapshotError::is_fatal`] is true.
    pub fn finish(
        self,
        disk: &mut dyn Disk,
    ) -> Result<(SnapshotMeta, SnapshotReader), SnapshotError> {
        let file = file_name(self.index, self.term);
        let published =
            verify(disk, &file).and_then(|()| Ok(publish(disk, TEMPORARY_NAME, &file)?));
        if let Err(error) = published {
            // The next download or start removes the file if this call cannot.
            let _ = self.cancel(disk);
            return Err(error);
        }
        open(disk, &file)
    }

    /// Gives the copy up and removes its file.
    ///
    /// # Errors
    /// If the disk fails. The next download or start removes the file then.
    pub fn cancel(self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        remove_if_there(disk, TEMPORARY_NAME)
    }
}

/// Syncs the temporary file and verifies that it is the complete snapshot with this final name.
fn verify(disk: &mut dyn Disk, file: &str) -> Result<(), SnapshotError> {
    disk.sync(TEMPORARY_NAME)?;
    let mut reader = SnapshotReader::new(disk, TEMPORARY_NAME)?;
    reader.read_head(disk, file)?;
    while reader.next_chunk(disk)?.is_some() {}
    Ok(())
}
