//! One process per data directory, by an advisory lock on a file in it.
//!
//! The lock file is not a PID file: the process id in it only serves the error message. The kernel
//! releases the lock when the process ends, so an old file never prevents a start.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The name of the lock file in the data directory.
const LOCK_FILE_NAME: &str = "lock";

/// The most bytes to read from the lock file. The file holds only the id of the process that has
/// the lock, which is shown to a user who tries to start a second process.
const PID_BYTES_MAX: u64 = 20;

/// An exclusive lock on a data directory, which is released when this value is dropped.
#[derive(Debug)]
pub struct DirLock {
    /// Closing the file releases the lock.
    _file: File,
}

/// Why the directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("data directory {path:?} is in use by {}", describe_holder(pid))]
    Held { path: PathBuf, pid: Option<u32> },
    #[error("cannot use data directory {path:?}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

impl DirLock {
    /// Locks a directory without waiting. Creates it if it is missing.
    ///
    /// # Errors
    /// [`LockError::Held`] while any process, this one included, holds the lock.
    pub fn acquire(path: &Path) -> Result<DirLock, LockError> {
        let io_error = |source: io::Error| LockError::Io {
            path: path.to_owned(),
            source,
        };
        super::make_directory(path).map_err(io_error)?;
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600);
        let mut file = options.open(path.join(LOCK_FILE_NAME)).map_err(io_error)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(LockError::Held {
                    path: path.to_owned(),
                    pid: read_pid(&mut file),
                });
            }
            Err(TryLockError::Error(error)) => return Err(io_error(error)),
        }
        write_pid(&mut file).map_err(io_error)?;
        Ok(DirLock { _file: file })
    }
}

fn write_pid(file: &mut File) -> io::Result<()> {
    match overwrite_with_pid(file) {
        // A server with a full disk must start, so that clients can read and delete data.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        result => result,
    }
}

fn overwrite_with_pid(file: &mut File) -> io::Result<()> {
    file.rewind()?;
    write!(file, "{}", std::process::id())?;
    let end = file.stream_position()?;
    file.set_len(end)
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.rewind().ok()?;
    file.take(PID_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

fn describe_holder(pid: &Option<u32>) -> String {
    match pid {
        Some(pid) => format!("process {pid}"),
        None => "another process".to_owned(),
    }
}
