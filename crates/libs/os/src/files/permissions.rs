//! File permissions, and the group and mode that a new directory inherits.
//!
//! Source: the manual pages inode(7) and acl(5) of Linux, and mkdir(2) and `copyfile.h` of macOS.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, Mode, RawMode, access};

const SET_GROUP_ID: u32 = 0o2000;
/// The bits of a mode that hold permissions, as opposed to the type of the file.
const PERMISSION_BITS: u32 = 0o7777;

/// The group and the mode bits that the system gives to a new directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inheritance {
    pub group: u32,
    /// The mode bits that the new directory inherits from its parent: the set-group-ID bit, or
    /// none.
    pub mode: u32,
}

impl Inheritance {
    /// Returns what a new directory in `parent` inherits. On Linux, it inherits the group only if
    /// the parent has the set-group-ID bit, and then that bit too. On macOS, it always inherits
    /// the group.
    pub fn below(parent: &Metadata) -> Inheritance {
        if cfg!(not(target_os = "linux")) {
            return Inheritance {
                group: parent.gid(),
                mode: 0,
            };
        }
        let mode = parent.mode() & SET_GROUP_ID;
        let inherits_group = mode != 0;
        let group = if inherits_group {
            parent.gid()
        } else {
            rustix::process::getegid().as_raw()
        };
        Inheritance { group, mode }
    }
}

/// Converts permission bits to a `Mode`, which has 16 bits on macOS and 32 bits on Linux.
pub fn mode(bits: u32) -> Mode {
    Mode::from_raw_mode(RawMode::try_from(u64::from(bits & PERMISSION_BITS)).unwrap_or_default())
}

/// Returns true if this user may read a file. The file is not opened, because the writer of a named
/// pipe would notice that.
pub fn can_read(path: &Path) -> bool {
    access(path, Access::READ_OK).is_ok()
}

/// Copies the access control list and the SELinux label of a file, but not its mode or its owner.
///
/// # Errors
/// If the new file cannot get the access control list.
#[cfg(not(target_os = "macos"))]
pub fn copy_access_list(from: &File, to: &File) -> io::Result<()> {
    const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

    let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
    let acl_result = copy_attribute(from, to, "system.posix_acl_access", &mut buffer);
    // An SELinux policy may forbid setting labels. It then sets them itself, so an error is
    // ignored.
    let _ = copy_attribute(from, to, "security.selinux", &mut buffer);
    acl_result
}

/// Copies the extended attribute `name`, and uses `buffer` to hold its value.
#[cfg(not(target_os = "macos"))]
fn copy_attribute(from: &File, to: &File, name: &str, buffer: &mut [u8]) -> io::Result<()> {
    use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};

    let Ok(len) = fgetxattr(from, name, &mut *buffer) else {
        // `from` does not have the attribute `name`. Remove it from `to`, which may have inherited
        // it from its directory.
        let _ = fremovexattr(to, name);
        return Ok(());
    };
    let value = buffer.get(..len).unwrap_or_default();
    Ok(fsetxattr(to, name, value, XattrFlags::empty())?)
}

/// Copies the access control list of a file, but not its mode or its owner.
///
/// # Errors
/// If the new file cannot get the access control list.
#[cfg(target_os = "macos")]
#[expect(
    unsafe_code,
    reason = "macOS offers access control lists only through its C library"
)]
pub fn copy_access_list(from: &File, to: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    let from = from.as_raw_fd();
    let to = to.as_raw_fd();
    // SAFETY: Both files are open, and the state may be null.
    if unsafe { libc::fcopyfile(from, to, std::ptr::null_mut(), libc::COPYFILE_ACL) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // Some file systems have no access control lists, so there is nothing to copy.
    if error.raw_os_error() == Some(libc::ENOTSUP) {
        Ok(())
    } else {
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_new_directory_inherits_what_was_predicted() {
        for bits in [0o750, 0o2750] {
            let parent = tempfile::tempdir().unwrap();
            fs::set_permissions(&parent, Permissions::from_mode(bits)).unwrap();
            fs::create_dir(parent.path().join("new")).unwrap();
            let new = parent.path().join("new").metadata().unwrap();
            assert_eq!(
                Inheritance::below(&parent.path().metadata().unwrap()),
                Inheritance {
                    group: new.gid(),
                    mode: new.mode() & SET_GROUP_ID
                }
            );
        }
    }
}
