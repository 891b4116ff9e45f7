//! Who may use a file, and what a new one inherits.
//!
//! Source: the manual pages inode(7) and acl(5) of Linux, and mkdir(2) and `copyfile.h` of macOS.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, Mode, RawMode, access};

const SET_GROUP_ID: u32 = 0o2000;

/// What a new directory gets from the system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inheritance {
    pub group: u32,
    /// The bits that are added to its mode.
    pub mode: u32,
}

impl Inheritance {
    /// Linux passes a group on only with the bit for that, and the bit with it. macOS always passes
    /// the group on.
    pub fn below(parent: &Metadata) -> Inheritance {
        if cfg!(not(target_os = "linux")) {
            return Inheritance {
                group: parent.gid(),
                mode: 0,
            };
        }
        let mode = parent.mode() & SET_GROUP_ID;
        let group = if mode == 0 {
            rustix::process::getegid().as_raw()
        } else {
            parent.gid()
        };
        Inheritance { group, mode }
    }
}

/// The permissions in these bits. The system's type has 16 bits on macOS, and 32 on Linux.
pub fn mode(bits: u32) -> Mode {
    Mode::from_raw_mode(RawMode::try_from(u64::from(bits & 0o7777)).unwrap_or_default())
}

/// True if this user may read a file. It is not opened, since a pipe would notice that.
pub fn can_read(path: &Path) -> bool {
    access(path, Access::READ_OK).is_ok()
}

/// Copies what decides who may read a file, apart from its mode and its owner.
///
/// # Errors
/// If the new file cannot get the access control list.
#[cfg(not(target_os = "macos"))]
pub fn copy_access_list(from: &File, to: &File) -> io::Result<()> {
    use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};
    const ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "security.selinux"];
    const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    let [acl, _label] = ATTRIBUTES.map(|name| match fgetxattr(from, name, value.as_mut_slice()) {
        Ok(len) => fsetxattr(
            to,
            name,
            value.get(..len).unwrap_or_default(),
            XattrFlags::empty(),
        ),
        // The new file may have inherited one.
        Err(_) => fremovexattr(to, name).or(Ok(())),
    });
    // A policy may forbid labels, and then sets them itself.
    Ok(acl?)
}

/// Copies what decides who may read a file, apart from its mode and its owner.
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
    // Not every file system has such lists.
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
