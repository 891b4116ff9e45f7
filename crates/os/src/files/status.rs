//! Tells whether a path still leads to an open file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Which file it is, and how long.
#[derive(Debug, PartialEq, Eq)]
pub struct FileStatus {
    /// The device and the inode.
    pub id: (u64, u64),
    pub len: u64,
}

/// The status of a path, and that of a file.
#[inline]
pub fn statuses(path: &Path, file: &File) -> [io::Result<FileStatus>; 2] {
    // If somebody has read the times of a file, Linux 6.13 and later give its next write a new
    // time. Then each sync of the log has to write the inode too.
    #[cfg(linux_forms)]
    {
        use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, makedev, statx};
        let wanted = StatxFlags::INO | StatxFlags::SIZE;
        if let Ok(there) = statx(CWD, path, AtFlags::empty(), wanted)
            && let Ok(opened) = statx(file, "", AtFlags::EMPTY_PATH, wanted)
        {
            return [there, opened].map(|found: Statx| {
                let id = (
                    makedev(found.stx_dev_major, found.stx_dev_minor),
                    found.stx_ino,
                );
                Ok(FileStatus {
                    id,
                    len: found.stx_size,
                })
            });
        }
    }
    let status = |found: fs::Metadata| FileStatus {
        id: (found.dev(), found.ino()),
        len: found.len(),
    };
    [fs::metadata(path).map(status), file.metadata().map(status)]
}
