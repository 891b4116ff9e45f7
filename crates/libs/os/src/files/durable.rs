//! Syncs files to disk so that they survive a power cut. `cfg(linux_forms)` is set if this crate is
//! built with its Linux implementations rather than the portable ones.
//!
//! On macOS, `fsync` only passes data to the drive. `F_FULLFSYNC`, which the standard library uses,
//! also empties the drive's cache. Network shares and some other file systems lack that command, so
//! `fsync` is used for them. Invariant: a sync that has failed is never repeated.
//!
//! Source: the manual pages fsync(2) and fcntl(2) of macOS, and syncfs(2) of Linux.

use std::fs::File;
use std::io;

use rustix::io::{Errno, retry_on_intr};

/// True if each file must be passed to [`write_out`] before [`sync_file_system`] is called. On
/// these systems, `sync_file_system` alone does not make a file durable.
pub const NEEDS_WRITE_OUT: bool = cfg!(not(linux_forms));

/// Makes a file or a directory durable.
///
/// # Errors
/// If the disk fails. The data may then be lost.
#[inline]
pub fn sync_all(file: &File) -> io::Result<()> {
    or_write_out(file.sync_all(), file)
}

/// Like [`sync_all`], but the file's timestamps may not be synced.
///
/// # Errors
/// If the disk fails. The data may then be lost.
#[inline]
pub fn sync_data(file: &File) -> io::Result<()> {
    or_write_out(file.sync_data(), file)
}

/// Calls `fsync` on a file or a directory. On macOS, that alone does not make the data durable,
/// because the drive may keep it in its cache. Call this for each of many files, and then call
/// `sync_file_system` once to empty that cache.
///
/// # Errors
/// If the disk fails.
pub fn write_out(file: &File) -> io::Result<()> {
    Ok(retry_on_intr(|| rustix::fs::fsync(file))?)
}

/// Makes many files on the file system of `directory` durable, and waits for the disk only once.
///
/// On Linux, this covers every file on that file system. On systems where [`NEEDS_WRITE_OUT`] is
/// true, it covers only the files that were passed to `write_out` before.
///
/// # Errors
/// If the disk fails.
pub fn sync_file_system(directory: &File) -> io::Result<()> {
    #[cfg(linux_forms)]
    return Ok(rustix::fs::syncfs(directory)?);
    #[cfg(not(linux_forms))]
    sync_all(directory)
}

/// Falls back to a plain `fsync` if a sync failed because the file system lacks `F_FULLFSYNC`.
#[inline]
fn or_write_out(synced: io::Result<()>, file: &File) -> io::Result<()> {
    match synced {
        Err(error) if cfg!(not(linux_forms)) && is_unknown_command(&error) => write_out(file),
        synced => synced,
    }
}

/// Returns true if the error means that the file system does not support the sync command.
/// `ENOTSUP` and `EOPNOTSUPP` are both listed, because they are the same number only on Linux.
fn is_unknown_command(error: &io::Error) -> bool {
    let refusals = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL];
    Errno::from_io_error(error).is_some_and(|errno| refusals.contains(&errno))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_command_is_replaced_by_a_plain_sync() {
        let file = tempfile::tempfile().unwrap();
        for errno in [Errno::IO, Errno::NOSPC, Errno::DQUOT] {
            let error = or_write_out(Err(errno.into()), &file).unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(errno));
        }
        for errno in [Errno::NOTSUP, Errno::NOTTY] {
            assert_eq!(
                or_write_out(Err(errno.into()), &file).is_ok(),
                cfg!(not(linux_forms))
            );
        }
    }
}
