//! A file that is prepared like a segment of Tribune's log, so that a sync writes no metadata. When
//! it is full, it is overwritten from its start: the floor never pays for preparing another one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use tribune_os::files::{preallocate, sync_all, sync_data};

pub struct LogFile {
    file: File,
    capacity_bytes: u64,
    offset: u64,
    synced_bytes: u64,
}

impl LogFile {
    /// Creates the file, and fills it with zeros.
    pub fn create(path: &Path, capacity_bytes: u64) -> io::Result<Self> {
        let file = File::create_new(path)?;
        preallocate(&file, capacity_bytes)?;
        for offset in (0..capacity_bytes).step_by(PAGE_BYTES) {
            file.write_all_at(&[0; PAGE_BYTES], offset)?;
        }
        sync_all(&file)?;
        Ok(Self {
            file,
            capacity_bytes,
            offset: 0,
            synced_bytes: 0,
        })
    }

    /// Writes the bytes, and syncs them.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len() as u64;
        if self.offset + length > self.capacity_bytes {
            self.offset = 0;
        }
        self.file.write_all_at(bytes, self.offset)?;
        sync_data(&self.file)?;
        self.offset += length;
        self.synced_bytes += length;
        Ok(())
    }

    /// The number of bytes that were appended in all.
    pub fn synced_bytes(&self) -> u64 {
        self.synced_bytes
    }
}

/// The kernel caches the bytes of one write as a unit, and small units are cheaper to change later.
const PAGE_BYTES: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_overwritten_and_does_not_grow() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let mut file = LogFile::create(&path, 4096).unwrap();
        for (byte, count) in [(1, 2000), (2, 2000), (3, 100)] {
            file.append(&vec![byte; count]).unwrap();
        }
        assert_eq!(file.synced_bytes(), 4100);
        let expected = [&[3; 100][..], &[1; 1900], &[2; 2000], &[0; 96]].concat();
        assert_eq!(std::fs::read(path).unwrap(), expected);
    }
}
