//! Tells whether a file has changed, without reading it.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Metadata that changes whenever a file is written, replaced, or given other permissions. The
/// modification time is not used, because some tools give every version of a file the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    /// The last change of the content or of the file's attributes, in seconds and nanoseconds.
    changed: (i64, i64),
}

impl FileStamp {
    /// Reads the metadata that shows whether a file has changed, following symbolic links. Returns
    /// `None` if the path is missing or is not a regular file.
    pub fn of(path: impl AsRef<Path>) -> Option<FileStamp> {
        let metadata = path.as_ref().metadata().ok()?;
        if !metadata.is_file() {
            return None;
        }
        Some(FileStamp {
            device: metadata.dev(),
            inode: metadata.ino(),
            bytes: metadata.len(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        })
    }
}
