//! Reserves disk space for future writes.
//!
//! Only the code for Linux, which `cfg(linux_forms)` selects, really reserves space. The portable
//! code for other systems does not. It avoids `F_PREALLOCATE` of macOS, which counts from the end
//! of the space that a file already has, so that each call would allocate more.
//!
//! Source: the manual pages fallocate(2) of Linux, and fcntl(2) and statvfs(3) of macOS.

use std::fs::File;
use std::io;

#[cfg(linux_forms)]
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Prepares a new file for a length of `bytes`, and allocates its disk space where the system can.
/// Not every system can, so the caller must then write the whole file to be sure of the space.
///
/// # Errors
/// Fails if the system can tell that there is not enough space.
pub fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    #[cfg(linux_forms)]
    return match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    };
    #[cfg(not(linux_forms))]
    file.set_len(bytes)
}

/// Reserves space so that a file of length `len` can grow by `bytes`, without changing its length.
/// On systems other than Linux, this only checks that the space is free now.
///
/// # Errors
/// Fails if the system can tell that there is not enough space.
pub fn reserve_after(file: &File, len: u64, bytes: u64) -> io::Result<()> {
    #[cfg(linux_forms)]
    return match fallocate(file, FallocateFlags::KEEP_SIZE, len, bytes) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) => Err(error.into()),
        _ => Ok(()),
    };
    #[cfg(not(linux_forms))]
    check_free_space(file, len, bytes)
}

/// Checks that neither the process's file size limit nor the free space stops a file from growing.
#[cfg(any(test, not(linux_forms)))]
fn check_free_space(file: &File, len: u64, bytes: u64) -> io::Result<()> {
    let len_max = rustix::process::getrlimit(rustix::process::Resource::Fsize).current;
    if len_max.is_some_and(|len_max| len.saturating_add(bytes) > len_max) {
        return Err(Errno::FBIG.into());
    }
    let Ok(disk) = rustix::fs::fstatvfs(file) else {
        return Ok(());
    };
    // Some file systems report no size at all.
    let is_size_known = disk.f_blocks > 0;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if is_size_known && free_bytes < bytes {
        return Err(Errno::NOSPC.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_keeps_the_length() {
        let file = tempfile::tempfile().unwrap();
        reserve_after(&file, 0, 4096).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0);
    }

    #[test]
    fn the_portable_form_refuses_more_than_the_disk_has() {
        let file = tempfile::tempfile().unwrap();
        check_free_space(&file, 0, 4096).unwrap();
        let error = check_free_space(&file, 0, 1 << 62).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
