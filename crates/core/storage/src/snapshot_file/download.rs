//! Downloads a snapshot file from the leader while the log keeps appending. The file is large and
//! the download can fail at any point, but recovery must never find half a snapshot. So the parts
//! go into a temporary file, which gets its final name last.
//!
//! The caller moves the parts between the servers. Invariant: until the whole file is verified and
//! durable, only the temporary file changes.

use super::{
    DOWNLOAD_BYTES_MAX, SnapshotError, SnapshotMeta, SnapshotReader, file_name, open, publish,
};
use crate::disk::{Disk, DiskError, remove_if_there};

/// The temporary file of a download. Its name differs from the one used for this server's own
/// snapshots, because both can be in progress at the same time.
const TEMPORARY_NAME: &str = "tmp-snap-download";

/// A snapshot that this server is downloading. Run only one at a time, and end it with
/// [`SnapshotDownload::finish`] or [`SnapshotDownload::cancel`].
#[derive(Debug)]
pub struct SnapshotDownload {
    /// The index and the term of the last log entry that the snapshot covers.
    index: u64,
    term: u64,
    file_bytes: u64,
    offset: u64,
}

impl SnapshotDownload {
    /// Starts the download of a file that is `file_bytes` long. This writes nothing yet.
    ///
    /// # Errors
    /// If the file is longer than [`DOWNLOAD_BYTES_MAX`].
    pub fn new(index: u64, term: u64, file_bytes: u64) -> Result<SnapshotDownload, SnapshotError> {
        if file_bytes > DOWNLOAD_BYTES_MAX {
            return Err(SnapshotError::TooLong {
                what: "file",
                bytes: file_bytes,
                bytes_max: DOWNLOAD_BYTES_MAX,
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
    /// [`SnapshotError::WrongPart`] if the part is empty, too long, or does not start at
    /// [`SnapshotDownload::offset`]. Another error if the disk fails. After an error the offset is
    /// unchanged, so that the caller can retry the part.
    pub fn put(
        &mut self,
        disk: &mut dyn Disk,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), SnapshotError> {
        let expected = self.offset;
        let len = bytes.len() as u64;
        let missing_bytes = self.file_bytes - expected;
        if offset != expected || len == 0 || len > missing_bytes {
            return Err(SnapshotError::WrongPart {
                offset,
                bytes: bytes.len(),
                expected,
            });
        }
        if offset == 0 {
            remove_if_there(disk, TEMPORARY_NAME)?;
            let reserved_bytes = 0;
            disk.create(TEMPORARY_NAME, reserved_bytes)?;
        }
        disk.write(TEMPORARY_NAME, offset, bytes)?;
        self.offset += len;
        Ok(())
    }

    /// Syncs and verifies the downloaded file, and gives it its final name. Then removes old
    /// snapshots as [`super::write`] does. The returned reader is at the first chunk.
    ///
    /// The caller must next discard the Raft log's old entries, by appending a batch whose `reset`
    /// field is the snapshot's index. If the process crashes before that, the next start discards
    /// them.
    ///
    /// # Errors
    /// If the file is incomplete or damaged, if its index or term is not the expected one, or if
    /// the disk fails. The temporary file is removed then. The process must stop if
    /// [`SnapshotError::is_fatal`] is true.
    pub fn finish(
        self,
        disk: &mut dyn Disk,
    ) -> Result<(SnapshotMeta, SnapshotReader), SnapshotError> {
        let final_name = file_name(self.index, self.term);
        if let Err(error) = verify_and_publish(disk, &final_name) {
            // Remove the temporary file of the failed download. An error can be ignored here,
            // because the file is also removed when the next download begins or the server
            // restarts.
            let _ = self.cancel(disk);
            return Err(error);
        }
        open(disk, &final_name)
    }

    /// Abandons the download, and removes its temporary file.
    ///
    /// # Errors
    /// If the disk fails. The next download or start removes the file then.
    pub fn cancel(self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        remove_if_there(disk, TEMPORARY_NAME)
    }
}

/// Syncs the temporary file, verifies that it is the complete snapshot that `final_name` stands
/// for, and gives it that name.
fn verify_and_publish(disk: &mut dyn Disk, final_name: &str) -> Result<(), SnapshotError> {
    disk.sync(TEMPORARY_NAME)?;
    let mut reader = SnapshotReader::new(disk, TEMPORARY_NAME)?;
    reader.read_head(disk, final_name)?;
    // Reading a chunk checks it, so the chunks themselves are not needed.
    while reader.next_chunk(disk)?.is_some() {}
    publish(disk, TEMPORARY_NAME, final_name)?;
    Ok(())
}
