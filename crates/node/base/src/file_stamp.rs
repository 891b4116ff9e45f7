//! Tells whether a file has changed, without reading it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Any write, replacement or change of permissions gives a file another stamp. It does not use the
/// time of modification, because some tools give each version of a file the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    /// The last change of the content or of the file's attributes, in seconds and nanoseconds.
    changed: (i64, i64),
}

impl FileStamp {
    /// Follows links. None if the path is missing, or leads to a directory or a pipe.
    pub fn of(path: impl AsRef<Path>) -> Option<FileStamp> {
        let found = path
            .as_ref()
            .metadata()
            .ok()
            .filter(|found| found.is_file())?;
        Some(FileStamp {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.len(),
            changed: (found.ctime(), found.ctime_nsec()),
        })
    }
}
