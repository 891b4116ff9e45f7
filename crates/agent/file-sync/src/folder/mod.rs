//! Replaces the files of a directory, all or none. `moves` makes that hold after a failure or a
//! crash, `tree` keeps names inside the directory, `spelling` keeps them apart, and `permissions`
//! decides who may read them.

mod ledger;
mod moves;
mod permissions;
mod spelling;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;

pub(crate) use self::ledger::Ledger;
use self::moves::Moves;
use self::permissions::FileAccess;
pub use self::permissions::Permissions;
use self::spelling::{Removals, SpellingError, Spellings, paths};
pub use self::tree::FolderError;
use self::tree::{Tree, is_other_type, parents};

/// The content of files by their names, which may have slashes.
pub type Files = BTreeMap<String, Bytes>;

/// Names that begin with this are not for keys.
const RESERVED: &str = ".tribune-";
/// The limits of Linux for one part of a name, and ours for the number of parts.
const PART_BYTES_MAX: usize = 255;
const PARTS_MAX: usize = 64;
/// How long an update waits for another one of the same files.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(30);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// Refuses names that are not plain paths inside a folder.
///
/// # Errors
/// The first such name.
pub fn check_names(files: &Files) -> Result<(), FolderError> {
    for name in files.keys() {
        let why = match () {
            () if name.split('/').any(|part| matches!(part, "" | "." | "..")) => {
                "it has an empty path segment, \".\" or \"..\""
            }
            () if name.split('/').any(|part| part.len() > PART_BYTES_MAX) => {
                "a path segment is too long"
            }
            () if name.split('/').count() > PARTS_MAX => "it has too many path segments",
            () if name.contains(char::is_control) => "it has a control character",
            () if name.split('/').any(|part| part.starts_with(RESERVED)) => {
                "that name is reserved for Tribune"
            }
            () if parents(name).any(|parent| files.contains_key(parent)) => {
                "one of its parent directories is also a key"
            }
            () => continue,
        };
        return Err(FolderError(format!("{name:?} cannot be a file: {why}")));
    }
    Ok(())
}

/// Refuses names that would share a file or a directory with each other, or with the files `kept`
/// below `root`. It only reads, so it knows only of ASCII letters, and only if the disk already
/// has a name to try. [`Folder::compare`] has the last word.
///
/// # Errors
/// The first such name.
pub fn check_spellings<'a>(
    root: &Path,
    files: &'a Files,
    kept: impl Iterator<Item = &'a str>,
) -> Result<(), FolderError> {
    let ignores_case = |directory: &str| spelling::ignores_case(&root.join(directory));
    spelling::check_case(files.keys().map(String::as_str), kept, ignores_case)
        .map_err(|clash| FolderError(clash.to_string()))
}

/// An open directory.
#[derive(Debug)]
pub struct Folder {
    tree: Tree,
    /// Writers of different files in one directory have different tags.
    tag: String,
    permissions: Permissions,
    /// Who could read the private files, for when they return after a deletion.
    private: BTreeMap<String, FileAccess>,
    /// The locked staging directory, once there is something to change.
    lock: Option<File>,
    /// True if it had the files of an interrupted update.
    pub(crate) was_rolled_back: bool,
}

/// What an update will do.
#[derive(Debug, Default)]
pub struct Changes {
    pub written: Files,
    pub deleted: BTreeSet<String>,
    /// New files and directories, each with the old spelling that must make way for it.
    respelled: BTreeMap<String, String>,
    /// True if nothing is known until the directory is locked and compared again.
    needs_lock: bool,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.deleted.is_empty() && !self.needs_lock
    }

    /// The file, or the directory above it, that takes the place of another spelling.
    fn respelled_path<'a>(&self, name: &'a str) -> Option<&'a str> {
        paths(name).find(|path| self.respelled.contains_key(*path))
    }
}

impl Folder {
    /// Opens or creates a directory, and rolls back an update that was interrupted.
    ///
    /// # Errors
    /// If that is not possible.
    pub fn open(path: &Path, tag: &str, permissions: Permissions) -> Result<Folder, FolderError> {
        // The directory of a single file may get other files with other owners.
        let of_root = if tag.is_empty() {
            permissions
        } else {
            permissions.defaults()
        };
        let tree = Tree::open(path, of_root)?;
        let mut folder = Folder {
            tree,
            tag: tag.to_owned(),
            permissions,
            private: BTreeMap::new(),
            lock: None,
            was_rolled_back: false,
        };
        if has_staging(path, tag) {
            folder.lock()?;
        }
        Ok(folder)
    }

    /// Creates the staging directory, and waits until no other update uses it. It stays until
    /// [`Folder::finish`], so that the next process knows of an unfinished update. False if it is
    /// locked already.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn lock(&mut self) -> Result<bool, FolderError> {
        let name = staging_name(&self.tag);
        let began = Instant::now();
        while self.lock.is_none() {
            let failed = |error| self.tree.failure("", &error);
            let staging = self.tree.hidden_directory(&name).map_err(failed)?;
            // Some network file systems have no locks.
            if !matches!(staging.try_lock(), Err(TryLockError::WouldBlock))
                && self.tree.is_in_place(&name, &staging).map_err(failed)?
            {
                self.lock = Some(staging);
                self.was_rolled_back = Moves::recover(self)?;
                return Ok(true);
            }
            if began.elapsed() > LOCK_WAIT_MAX {
                return Err(failed(io::Error::other("another process is updating it")));
            }
            std::thread::sleep(LOCK_INTERVAL);
        }
        Ok(false)
    }

    /// The files that differ, and the files in `old` that are gone. Only the changes of a locked
    /// directory may be applied.
    ///
    /// # Errors
    /// If a name is refused, or a file cannot be read.
    pub fn compare(&self, files: &Files, old: &BTreeSet<String>) -> Result<Changes, FolderError> {
        check_names(files)?;
        let gone = old
            .iter()
            .filter(|name| !files.contains_key(*name))
            .cloned()
            .collect();
        let Some(Removals { deleted, respelled }) = self.removals(files, gone)? else {
            return Ok(Changes {
                needs_lock: true,
                ..Changes::default()
            });
        };
        let mut changes = Changes {
            deleted,
            respelled,
            ..Changes::default()
        };
        for (name, content) in files {
            if changes.respelled_path(name).is_some() {
                changes.written.insert(name.clone(), content.clone());
                continue;
            }
            let deleted = &changes.deleted;
            let is_replaced =
                || parents(name).any(|parent| deleted.contains(parent)) || self.goes(name, deleted);
            match self.is_current(name, content) {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // A file becomes a directory, or a directory a file.
                Err(error) if is_other_type(&error) && is_replaced() => {}
                Err(error) => return Err(self.tree.failure(name, &error)),
            }
            changes.written.insert(name.clone(), content.clone());
        }
        Ok(changes)
    }

    /// None if that takes experiments with names, for which the directory must be locked.
    fn removals(
        &self,
        files: &Files,
        gone: BTreeSet<String>,
    ) -> Result<Option<Removals>, FolderError> {
        let scratch = format!("{}/{RESERVED}names", staging_name(&self.tag));
        let mut spellings = Spellings::new(&self.tree, &scratch);
        if self.lock.is_none() {
            let has_alias = files
                .keys()
                .chain(&gone)
                .any(|name| spellings.has_alias(name));
            return Ok((!has_alias).then(|| Removals {
                deleted: gone,
                ..Removals::default()
            }));
        }
        let wanted: Vec<&str> = files.keys().map(String::as_str).collect();
        let resolved = spellings.resolve(&wanted, &gone);
        if spellings.has_written() {
            self.tree
                .remove_all(&scratch)
                .map_err(|error| self.tree.failure("", &error))?;
        }
        resolved.map(Some).map_err(|error| match error {
            SpellingError::Io(error) => self.tree.failure("", &error),
            clash @ SpellingError::Clash { .. } => FolderError(clash.to_string()),
        })
    }

    /// True if this file, or each file of this directory, is deleted.
    fn goes(&self, name: &str, deleted: &BTreeSet<String>) -> bool {
        match self.tree.entries(name) {
            Ok(entries) => entries.iter().all(|entry| self.goes(entry, deleted)),
            Err(_) => deleted.contains(name),
        }
    }

    fn is_current(&self, name: &str, content: &[u8]) -> io::Result<bool> {
        let mut file = self.tree.file(name)?;
        let found = file.metadata()?;
        let is_alike = found.len() == content.len() as u64 && self.permissions.fit(&found);
        let mut bytes = vec![0; if is_alike { content.len() } else { 0 }];
        file.read_exact(&mut bytes)?;
        Ok(is_alike && bytes == content)
    }

    /// Writes a copy of all files for a check, and returns its directory.
    pub(crate) fn stage_copy(&self, files: &Files) -> Result<PathBuf, FolderError> {
        let staging = staging_name(&self.tag);
        for (name, content) in files {
            let written = self.write_new(&format!("{staging}/{name}"), name, content);
            written.map_err(|error| self.tree.failure(name, &error))?;
        }
        Ok(self.tree.path.join(staging))
    }

    /// A program that reads its directory recursively must not find the copy.
    pub(crate) fn drop_copy(&self) {
        let entries = self
            .tree
            .entries(&staging_name(&self.tag))
            .unwrap_or_default();
        entries
            .iter()
            .filter(|_| self.lock.is_some())
            .for_each(|entry| drop(self.tree.remove_all(entry)));
    }

    /// Writes the file that is to become `name`.
    fn write_new(&self, staged: &str, name: &str, content: &[u8]) -> io::Result<File> {
        let file = self.tree.create(staged, self.permissions)?;
        let old = self.tree.file(name).ok();
        self.permissions
            .set_on_file(&file, old.as_ref(), self.private.get(name).copied())?;
        io::Write::write_all(&mut &file, content)?;
        Ok(file)
    }

    /// Makes all changes, or none. The directory must be locked.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn apply(&self, changes: &Changes) -> Result<(), FolderError> {
        Moves::plan(self, changes)?.run(changes)?;
        for name in &changes.deleted {
            // A directory with other permissions than a new one stays, or it would lose them.
            let is_usual = |name: &&str| self.tree.has_new_permissions(name, self.permissions);
            let mut usual = parents(name).rev().take_while(is_usual);
            let _ = usual.try_for_each(|parent| self.tree.remove_empty(parent));
        }
        Ok(())
    }

    /// Removes the staging directory, unless a rollback has failed.
    pub fn finish(&self) {
        if self.lock.is_some() && Moves::recover(self).is_ok() {
            let _ = self.tree.remove_all(&staging_name(&self.tag));
        }
    }
}

/// True if an earlier process has not finished an update.
pub(crate) fn has_staging(folder: &Path, tag: &str) -> bool {
    folder.join(staging_name(tag)).exists()
}

fn staging_name(tag: &str) -> String {
    format!("{RESERVED}new{tag}")
}
