//! One process per data directory, by an advisory lock on a file in it.
//!
//! It is not a PID file: the number in it is only for the error message. The kernel releases the
//! lock when the process ends, so that an old file never prevents a start.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The file with the lock.
const NAME: &str = "lock";

/// The most bytes to read for the error message: the digits of a process id.
const PID_BYTES_MAX: u64 = 20;

/// The lock. Dropping it releases the directory.
#[derive(Debug)]
pub struct DirLock {
    /// Closing the file releases the lock.
    _file: File,
}

/// Why the directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("data directory {path:?} is in use by {}", named(pid))]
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
        let failed = |source: io::Error| LockError::Io {
            path: path.to_owned(),
            source,
        };
        super::make_directory(path).map_err(failed)?;
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600);
        let mut file = options.open(path.join(NAME)).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(LockError::Held {
                    path: path.to_owned(),
                    pid: read_pid(&mut file),
                });
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        write_pid(&mut file).map_err(failed)?;
        Ok(DirLock { _file: file })
    }
}

fn write_pid(file: &mut File) -> io::Result<()> {
    let written = file
        .rewind()
        .and_then(|()| write!(file, "{}", std::process::id()));
    match written
        .and_then(|()| file.stream_position())
        .and_then(|end| file.set_len(end))
    {
        // A server with a full disk must start, so that clients can read and delete data.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        result => result,
    }
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.rewind().ok()?;
    file.take(PID_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

fn named(pid: &Option<u32>) -> String {
    pid.map_or_else(
        || "another process".to_owned(),
        |pid| format!("process {pid}"),
    )
}
