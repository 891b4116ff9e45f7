//! Files with secrets in the data directory. Only their owner can read them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use tribune_os::files::sync_all;

/// The size limit for `read`. A longer file cannot be one that the agent has written.
const PRIVATE_BYTES_MAX: u64 = 1 << 20;

/// Reads a file, or returns `None` if it does not exist.
///
/// # Errors
/// If it cannot be read, is too long, or is a link or another special file.
pub fn read(file: &Path) -> io::Result<Option<Vec<u8>>> {
    read_up_to(file, PRIVATE_BYTES_MAX)
}

/// Works like [`read`], but with the given size limit.
///
/// # Errors
/// The same errors as [`read`].
pub fn read_up_to(file: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    match fs::symlink_metadata(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(found) if !found.is_file() => Err(io::Error::other("it is not a regular file")),
        Ok(found) if found.len() > bytes_max => Err(io::Error::other("it is too long")),
        _ => fs::read(file).map(Some),
    }
}

/// Replaces a file atomically: after a crash, it contains either the old or the new content.
///
/// # Errors
/// If the file cannot be written. The error message includes its path.
pub fn write(file: &Path, content: &[u8]) -> io::Result<()> {
    replace(file, content)
        .map_err(|error| io::Error::other(format!("cannot save {file:?}: {error}")))
}

fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    let directory = file.parent().unwrap_or(file);
    // `tempfile` creates the file with permissions for its owner only.
    let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
    temporary.write_all(content)?;
    sync_all(temporary.as_file())?;
    temporary.persist(file)?;
    // Syncing the directory makes the renaming durable.
    sync_all(&File::open(directory)?)
}
