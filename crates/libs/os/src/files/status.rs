//! Reads the identity of the file at a path and of an open file. The caller compares them to learn
//! whether the path still leads to the open file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The identity and the length of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct FileStatus {
    /// The device and the inode.
    pub id: (u64, u64),
    pub len: u64,
}

/// Returns the status of the file at `path`, followed by the status of the open `file`.
#[inline]
pub fn statuses(path: &Path, file: &File) -> [io::Result<FileStatus>; 2] {
    // `statx` is used so that the timestamps are not read. Once they have been read, Linux 6.13 and
    // later update them on the next write, and each sync of the log then has to write the inode
    // too.
    #[cfg(linux_forms)]
    {
        use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, makedev, statx};
        let wanted = StatxFlags::INO | StatxFlags::SIZE;
        if let Ok(at_path) = statx(CWD, path, AtFlags::empty(), wanted)
            && let Ok(opened) = statx(file, "", AtFlags::EMPTY_PATH, wanted)
        {
            let status = |found: Statx| {
                let device = makedev(found.stx_dev_major, found.stx_dev_minor);
                FileStatus {
                    id: (device, found.stx_ino),
                    len: found.stx_size,
                }
            };
            return [Ok(status(at_path)), Ok(status(opened))];
        }
    }
    // This is the fallback for other systems, and for a failure of `statx`.
    let status = |found: fs::Metadata| FileStatus {
        id: (found.dev(), found.ino()),
        len: found.len(),
    };
    [fs::metadata(path).map(status), file.metadata().map(status)]
}
