//! Decides the mode and owner of new files. Configured values take precedence. Whatever is not
//! configured is taken from the file that is being replaced.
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
/// The read, write and execute bits of the owner, the group and others.
const ACCESS_BITS: u32 = 0o777;
/// The access bits together with the set-user-ID, set-group-ID and sticky bits.
const MODE_BITS: u32 = 0o7777;
const OWNER_ALL: u32 = 0o700;
const GROUP_READ: u32 = 0o040;
const OTHERS_READ: u32 = 0o004;

/// The configured mode and owner of files.
#[derive(Clone, Copy, Debug, Default)]
pub struct Permissions {
    pub(crate) mode: Option<u32>,
    /// The mode of a new file if `mode` is not set. If this is `None` too, the umask decides.
    pub(crate) default_mode: Option<u32>,
    pub(crate) owner: Owner,
}

/// The mode and owner that a file actually has.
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
            mode: found.mode() & ACCESS_BITS,
            user: found.uid(),
            group: found.gid(),
        })
    }

    pub fn is_private(self) -> bool {
        self.mode & OTHERS_READ == 0
    }
}

impl Permissions {
    /// Returns the permissions to use for a directory that may also hold other people's files, such
    /// as a parent of the synced directory. The mode and owner that the user has configured for
    /// synced files are left out. The result keeps only `default_mode`, the fallback for when no
    /// mode is configured.
    pub(super) fn defaults(self) -> Permissions {
        Permissions {
            default_mode: self.default_mode,
            ..Permissions::default()
        }
    }

    /// Returns true if a file has the configured mode, user and group, as far as they are set.
    pub(super) fn fit(self, found: &Metadata) -> bool {
        self.mode
            .is_none_or(|mode| mode == found.mode() & MODE_BITS)
            && self.owner.user.is_none_or(|user| user == found.uid())
            && self.owner.group.is_none_or(|group| group == found.gid())
    }

    /// Returns true if a directory has the mode and owner that it would get if it were created now.
    pub(super) fn fit_directory(self, found: &Metadata, parent: &Metadata) -> bool {
        // A new directory can inherit a group and mode bits from its parent, in addition to the
        // configured mode.
        let inherited = Inheritance::below(parent);
        self.directory_mode()
            .is_none_or(|mode| (mode | inherited.mode) == (found.mode() & MODE_BITS))
            && self.owner.user.unwrap_or(geteuid().as_raw()) == found.uid()
            && self.owner.group.unwrap_or(inherited.group) == found.gid()
    }

    /// Derives the mode of directories from that of the files, so that whoever may read the files
    /// may also enter their directories.
    pub(super) fn directory_mode(self) -> Option<u32> {
        let file_mode = self.mode.or(self.default_mode)?;
        // Each execute bit is two places to the right of its read bit.
        let execute_bits = (file_mode & (GROUP_READ | OTHERS_READ)) >> 2;
        Some(OWNER_ALL | file_mode | execute_bits)
    }

    pub(super) fn set_on_directory(self, directory: &File) -> io::Result<()> {
        let current = directory.metadata()?.mode() & MODE_BITS;
        // Skip an unneeded chmod: it would clear the set-group-ID bit if this user is not a member
        // of the directory's group.
        let mode = self
            .directory_mode()
            .map(|mode| mode | (current & SET_GROUP_ID))
            .filter(|mode| *mode != current);
        self.set(directory, mode)
    }

    /// Sets the mode and owner of the new `file`. Configured values take precedence, and any others
    /// are copied from the previous file of the same name.
    ///
    /// `old` is that previous file, if it still exists. If it has been deleted, `deleted` may hold
    /// the mode and owner that it had.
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
            // Ignore a failure, because only root may change the owner of a file. The group is set
            // separately, because that can succeed without root.
            let _ = fchown(file, Some(user), None);
            let has_lost_group = fchown(file, None, Some(group)).is_err();
            // Refuse to take access away from the old group's members unasked. If the operator has
            // configured a mode or a group, that setting decides who has access instead.
            let locks_out_group = has_lost_group && group_has_extra_access(mode);
            let is_configured = self.mode.is_some() || self.owner.group.is_some();
            if locks_out_group && !is_configured {
                return Err(io::Error::other(format!(
                    "it would lose its group {group}: add this user to it, or set a mode"
                )));
            }
        }
        let mode = self
            .mode
            .or(before.map(|access| access.mode))
            .or(self.default_mode);
        self.set(file, mode)
    }

    fn set(self, file: &File, mode: Option<u32>) -> io::Result<()> {
        let Owner { user, group } = self.owner;
        if self.owner != Owner::default() {
            fchown(file, user, group)?;
        }
        if let Some(mode) = mode {
            file.set_permissions(fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }
}

/// Returns true if `mode` allows the file's group something that it does not allow others.
fn group_has_extra_access(mode: u32) -> bool {
    let group_bits = (mode >> 3) & 0o7;
    let others_bits = mode & 0o7;
    group_bits & !others_bits != 0
}
