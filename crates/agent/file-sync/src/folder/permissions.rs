//! The mode and the owner of new files. The settings win; for the rest, a file is like the one that
//! it replaces.
//!
//! Source: the manual pages inode(7) and chown(2).

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};

use serde::{Deserialize, Serialize};
use tribune_os::files::{Inheritance, copy_access_list};
use tribune_os::posix::geteuid;

use crate::owner::Owner;

const SET_GROUP_ID: u32 = 0o2000;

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
        Ok(FileAccess {
            mode: found.mode() & 0o777,
            user: found.uid(),
            group: found.gid(),
        })
    }

    pub fn is_private(self) -> bool {
        self.mode & 0o004 == 0
    }
}

impl Permissions {
    pub(super) fn defaults(self) -> Permissions {
        Permissions {
            default_mode: self.default_mode,
            ..Permissions::default()
        }
    }

    /// True if a file has all that the settings name.
    pub(super) fn fit(self, found: &Metadata) -> bool {
        self.mode.is_none_or(|mode| mode == found.mode() & 0o7777)
            && self.owner.user.is_none_or(|user| user == found.uid())
            && self.owner.group.is_none_or(|group| group == found.gid())
    }

    pub(super) fn fit_directory(self, found: &Metadata, parent: &Metadata) -> bool {
        let inherited = Inheritance::below(parent);
        self.directory_mode()
            .is_none_or(|mode| mode | inherited.mode == found.mode() & 0o7777)
            && self.owner.user.unwrap_or(geteuid().as_raw()) == found.uid()
            && self.owner.group.unwrap_or(inherited.group) == found.gid()
    }

    /// Whoever may read the files may enter their directories.
    pub(super) fn directory_mode(self) -> Option<u32> {
        self.mode
            .or(self.default_mode)
            .map(|bits| 0o700 | bits | (bits & 0o44) >> 2)
    }

    pub(super) fn set_on_directory(self, directory: &File) -> io::Result<()> {
        let now = directory.metadata()?.mode() & 0o7777;
        // Without membership in its group, any chmod would clear the bit for the group.
        let mode = self
            .directory_mode()
            .map(|mode| mode | now & SET_GROUP_ID)
            .filter(|it| *it != now);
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
            copy_access_list(old, file)?;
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
        self.set(
            file,
            self.mode.or(before.map(|it| it.mode)).or(self.default_mode),
        )
    }

    fn set(self, file: &File, mode: Option<u32>) -> io::Result<()> {
        let Owner { user, group } = self.owner;
        if self.owner != Owner::default() {
            fchown(file, user, group)?;
        }
        mode.map_or(Ok(()), |mode| {
            file.set_permissions(fs::Permissions::from_mode(mode))
        })
    }
}
