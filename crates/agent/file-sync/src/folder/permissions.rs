//! The mode and the owner of new files. The settings win; for the rest, a file is like the one that
//! it replaces.
//!
//! Source: the manual pages inode(7), chown(2) and acl(5).

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};

use rustix::fs::{self, Gid, Mode, Uid, XattrFlags};
use rustix::process::{getegid, geteuid};
use serde::{Deserialize, Serialize};

use crate::owner::Owner;

const SET_GROUP_ID: u32 = 0o2000;
/// The extended attributes that decide who may read a file.
const ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "security.selinux"];
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub struct Permissions {
    pub(crate) mode: Option<u32>,
    /// For a new file without `mode`. None leaves it to the umask.
    pub(crate) default_mode: Option<u32>,
    pub(crate) owner: Owner,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileAccess {
    mode: u32,
    user: u32,
    group: u32,
}

impl FileAccess {
    pub fn of(file: &File) -> io::Result<FileAccess> {
        let found = file.metadata()?;
        Ok(FileAccess { mode: found.mode() & 0o777, user: found.uid(), group: found.gid() })
    }

    pub fn is_private(self) -> bool {
        self.mode & 0o004 == 0
    }
}

impl Permissions {
    pub(super) fn defaults(self) -> Permissions {
        Permissions { default_mode: self.default_mode, ..Permissions::default() }
    }

    /// True if a file has all that the settings name.
    pub(super) fn fit(self, found: &Metadata) -> bool {
        self.mode.is_none_or(|mode| mode == found.mode() & 0o7777)
            && self.owner.user.is_none_or(|user| user.as_raw() == found.uid())
            && self.owner.group.is_none_or(|group| group.as_raw() == found.gid())
    }

    pub(super) fn fit_directory(self, found: &Metadata, parent: &Metadata) -> bool {
        let inherits = parent.mode() & SET_GROUP_ID;
        let group = if inherits == 0 { getegid().as_raw() } else { parent.gid() };
        self.directory_mode().is_none_or(|mode| mode | inherits == found.mode() & 0o7777)
            && self.owner.user.unwrap_or(geteuid()).as_raw() == found.uid()
            && self.owner.group.map_or(group, Gid::as_raw) == found.gid()
    }

    /// Whoever may read the files may enter their directories.
    pub(super) fn directory_mode(self) -> Option<u32> {
        self.mode.or(self.default_mode).map(|bits| 0o700 | bits | (bits & 0o44) >> 2)
    }

    pub(super) fn set_on_directory(self, directory: &File) -> io::Result<()> {
        let now = directory.metadata()?.mode() & 0o7777;
        // Without membership in its group, any chmod would clear the bit for the group.
        let mode =
            self.directory_mode().map(|mode| mode | now & SET_GROUP_ID).filter(|it| *it != now);
        self.set(directory, mode)
    }

    /// `old` is the file that it replaces, and `deleted` describes one that had its name.
    pub(super) fn set_on_file(
        self,
        file: &File,
        old: Option<&File>,
        deleted: Option<FileAccess>,
    ) -> io::Result<()> {
        let before = old.map(FileAccess::of).transpose()?.or(deleted);
        if let Some(old) = old {
            copy_attributes(old, file)?;
        }
        if let Some(FileAccess { mode, user, group }) = before {
            // Only root may give a file away.
            let _ = fchown(file, Some(user), None);
            let has_group_rights = (mode >> 3) & !mode & 0o7 != 0;
            if fchown(file, None, Some(group)).is_err()
                && has_group_rights
                && self.mode.is_none()
                && self.owner.group.is_none()
            {
                return Err(io::Error::other(format!(
                    "it would lose its group {group}: add this user to it, or set a mode"
                )));
            }
        }
        self.set(file, self.mode.or(before.map(|it| it.mode)).or(self.default_mode))
    }

    fn set(self, file: &File, mode: Option<u32>) -> io::Result<()> {
        let Owner { user, group } = self.owner;
        if self.owner != Owner::default() {
            fchown(file, user.map(Uid::as_raw), group.map(Gid::as_raw))?;
        }
        Ok(mode.map_or(Ok(()), |mode| fs::fchmod(file, Mode::from_raw_mode(mode)))?)
    }
}

fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    let [acl, _label] =
        ATTRIBUTES.map(|name| match fs::fgetxattr(from, name, value.as_mut_slice()) {
            Ok(length) => fs::fsetxattr(
                to,
                name,
                value.get(..length).unwrap_or_default(),
                XattrFlags::empty(),
            ),
            // The new file may have inherited one.
            Err(_) => fs::fremovexattr(to, name).or(Ok(())),
        });
    // A policy may forbid labels, and then sets them itself.
    Ok(acl?)
}
