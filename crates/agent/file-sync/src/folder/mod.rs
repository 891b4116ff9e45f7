//! Replaces the files of a directory, either all of them or none.
//!
//! An update locks a hidden staging directory (`Folder::lock`), compares the wanted files with
//! those on disk (`compare`), makes the changes (`apply`), and removes the staging directory
//! (`finish`). A staging directory that is left over shows that an update was interrupted. A caller
//! may compare without the lock. Unless the result is empty, it must then lock and compare again.
//!
//! The module `moves` rolls back after a failure or crash, `tree` keeps names inside the directory,
//! `spelling` handles names that a file system treats as equal (such as `DB` and `db`), and
//! `permissions` decides who may read the files.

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

/// The contents of files, keyed by their relative paths.
pub type Files = BTreeMap<String, Bytes>;

/// The prefix of Tribune's own hidden files. No path segment of a key may start with it.
const RESERVED: &str = ".tribune-";
/// The relative path of the synced directory itself.
const ROOT: &str = "";
/// Linux's limit for the length of one path segment.
const PART_BYTES_MAX: usize = 255;
/// The maximum number of segments in a path. This limit is Tribune's choice, not the file system's.
const PARTS_MAX: usize = 64;
/// How long an update waits for another process that is updating the same files.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(30);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// Refuses names that are not plain relative paths inside a directory.
///
/// # Errors
/// For the first name that is refused.
pub fn check_names(files: &Files) -> Result<(), FolderError> {
    for name in files.keys() {
        if let Some(problem) = name_problem(name, files) {
            return Err(FolderError(format!("{name:?} cannot be a file: {problem}")));
        }
    }
    Ok(())
}

fn name_problem(name: &str, files: &Files) -> Option<&'static str> {
    if name
        .split('/')
        .any(|segment| matches!(segment, "" | "." | ".."))
    {
        Some("it has an empty path segment, \".\" or \"..\"")
    } else if name
        .split('/')
        .any(|segment| segment.len() > PART_BYTES_MAX)
    {
        Some("a path segment is too long")
    } else if name.split('/').count() > PARTS_MAX {
        Some("it has too many path segments")
    } else if name.contains(char::is_control) {
        Some("it has a control character")
    } else if name.split('/').any(|segment| segment.starts_with(RESERVED)) {
        Some("that name is reserved for Tribune")
    } else if parents(name).any(|parent| files.contains_key(parent)) {
        Some("one of its parent directories is also a key")
    } else {
        None
    }
}

/// Refuses names that a case-insensitive file system would confuse with each other, or with the
/// existing files in `kept`, whose paths are relative to `root`.
///
/// The only sure way to learn which names a file system confuses is to create test files, as
/// [`Folder::compare`] does. This function writes nothing, so it can miss clashes. It compares only
/// the case of ASCII letters, and it needs an existing file to learn whether the file system
/// ignores case.
///
/// # Errors
/// For the first name that clashes.
pub fn check_spellings<'a>(
    root: &Path,
    files: &'a Files,
    kept: impl Iterator<Item = &'a str>,
) -> Result<(), FolderError> {
    let ignores_case = |directory: &str| spelling::ignores_case(&root.join(directory));
    spelling::check_case(files.keys().map(String::as_str), kept, ignores_case)
        .map_err(|clash| FolderError(clash.to_string()))
}

/// An open directory whose files are synced with KV keys.
#[derive(Debug)]
pub struct Folder {
    tree: Tree,
    /// The suffix for the names of Tribune's hidden bookkeeping files, as passed to `Folder::open`.
    tag: String,
    permissions: Permissions,
    /// The last known mode and owner of each synced file that is not readable by everyone. If such
    /// a file is deleted and later created again, it gets them back, so that it does not become
    /// public with the default mode. `Ledger::read` fills this map.
    private: BTreeMap<String, FileAccess>,
    /// The locked staging directory, which keeps other processes from updating the synced files.
    /// `None` until `Folder::lock` is called.
    lock: Option<File>,
    /// True if an interrupted update was found and rolled back when the directory was locked.
    pub(crate) was_rolled_back: bool,
}

/// The files to write and to delete in order to bring a directory up to date.
#[derive(Debug, Default)]
pub struct Changes {
    pub written: Files,
    pub deleted: BTreeSet<String>,
    /// Maps each new path to an existing path that the file system treats as the same name, such as
    /// `db` to `DB`. The existing path must be deleted first, or the file would keep its old name.
    respelled: BTreeMap<String, String>,
    /// True if `Folder::compare` must be called again with the directory locked. The other fields
    /// are then still empty. This happens if a name exists on disk in another spelling, such as
    /// `DB` for `db`. Sorting that out means creating test files, which requires the lock.
    needs_lock: bool,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.deleted.is_empty() && !self.needs_lock
    }

    /// Returns `name` or one of its parents, if that path replaces an existing path that differs
    /// only in case or Unicode normalisation. For example, if the keys under `DB/` are renamed to
    /// `db/`, this returns `db` for `db/host`.
    fn respelled_path<'a>(&self, name: &'a str) -> Option<&'a str> {
        paths(name).find(|path| self.respelled.contains_key(*path))
    }
}

impl Folder {
    /// Opens or creates a directory to which KV keys are synced as files. If an earlier process was
    /// interrupted while it replaced files there, rolls its changes back.
    ///
    /// Tribune keeps hidden bookkeeping files in the directory, and appends `tag` to their names.
    /// Pass an empty `tag` if the sync manages the whole directory. A sync that manages only one
    /// file needs a unique `tag`, because other syncs may use the same directory.
    ///
    /// # Errors
    /// If the directory cannot be opened or created, or the rollback fails.
    pub fn open(path: &Path, tag: &str, permissions: Permissions) -> Result<Folder, FolderError> {
        // If only one file in the directory is synced, the directory may also hold other people's
        // files, so it does not get the configured mode and owner.
        let is_whole_directory_synced = tag.is_empty();
        let root_permissions = if is_whole_directory_synced {
            permissions
        } else {
            permissions.defaults()
        };
        let tree = Tree::open(path, root_permissions)?;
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

    /// Creates the staging directory and locks it, waiting for any other update that uses it. The
    /// directory stays until [`Folder::finish`], so that the next process can detect an unfinished
    /// update. Returns false if this `Folder` already held the lock.
    ///
    /// # Errors
    /// If the disk fails, or another process holds the lock for too long.
    pub fn lock(&mut self) -> Result<bool, FolderError> {
        let name = staging_name(&self.tag);
        let began = Instant::now();
        while self.lock.is_none() {
            let failed = |error| self.tree.failure(ROOT, &error);
            let staging = self.tree.hidden_directory(&name).map_err(failed)?;
            // Any other locking error is ignored, because some network file systems have no locks.
            let is_busy = matches!(staging.try_lock(), Err(TryLockError::WouldBlock));
            // Another update may have removed the staging directory since it was opened here. A
            // lock on a removed directory protects nothing, so try again in that case.
            if !is_busy && self.tree.is_in_place(&name, &staging).map_err(failed)? {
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

    /// Compares the wanted `files` with the directory on disk, and returns what must be written and
    /// deleted. `old` names the files that were synced before, and those missing from `files` are
    /// to be deleted. The result may be applied only if the directory was locked before the
    /// comparison.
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
        // If a name exists on disk in another case or Unicode form, `removals` must create test
        // files to decide what to delete, and that needs the directory's lock. Without the lock it
        // returns `None`. Then tell the caller to take the lock and call `compare` again.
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
            let is_respelled = changes.respelled_path(name).is_some();
            if is_respelled || self.needs_write(name, content, &changes.deleted)? {
                changes.written.insert(name.clone(), content.clone());
            }
        }
        Ok(changes)
    }

    /// Returns true if the file `name` is missing on disk, or has other contents or permissions.
    fn needs_write(
        &self,
        name: &str,
        content: &[u8],
        deleted: &BTreeSet<String>,
    ) -> Result<bool, FolderError> {
        match self.is_current(name, content) {
            Ok(is_current) => Ok(!is_current),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            // A file becomes a directory, or a directory becomes a file.
            Err(error) if is_other_type(&error) && self.is_obstacle_deleted(name, deleted) => {
                Ok(true)
            }
            Err(error) => Err(self.tree.failure(name, &error)),
        }
    }

    /// Decides which files to delete. `files` are the files that should exist, and `gone` names
    /// those whose keys were deleted.
    ///
    /// A name may exist on disk with another case or Unicode normalisation. Finding out which names
    /// the file system treats as equal requires creating test files, and so requires
    /// `Folder::lock`. Returns `None` if the lock is needed but not held.
    fn removals(
        &self,
        files: &Files,
        gone: BTreeSet<String>,
    ) -> Result<Option<Removals>, FolderError> {
        let scratch = format!("{}/{RESERVED}names", staging_name(&self.tag));
        let mut spellings = Spellings::new(&self.tree, &scratch);
        let is_locked = self.lock.is_some();
        if !is_locked {
            let has_alias = files
                .keys()
                .chain(&gone)
                .any(|name| spellings.has_alias(name));
            if has_alias {
                return Ok(None);
            }
            return Ok(Some(Removals {
                deleted: gone,
                ..Removals::default()
            }));
        }
        let wanted: Vec<&str> = files.keys().map(String::as_str).collect();
        let resolved = spellings.resolve(&wanted, &gone);
        if spellings.has_written() {
            self.tree
                .remove_all(&scratch)
                .map_err(|error| self.tree.failure(ROOT, &error))?;
        }
        resolved.map(Some).map_err(|error| match error {
            SpellingError::Io(error) => self.tree.failure(ROOT, &error),
            clash @ SpellingError::Clash { .. } => FolderError(clash.to_string()),
        })
    }

    /// A new file cannot be created at `name` if a directory has that path, or if one of its parent
    /// paths is a file. Returns true if deleting the files in `deleted` removes that obstacle.
    fn is_obstacle_deleted(&self, name: &str, deleted: &BTreeSet<String>) -> bool {
        parents(name).any(|parent| deleted.contains(parent)) || self.is_fully_deleted(name, deleted)
    }

    /// Returns true if this file, or every file below this directory, is in `deleted`.
    fn is_fully_deleted(&self, name: &str, deleted: &BTreeSet<String>) -> bool {
        match self.tree.entries(name) {
            Ok(entries) => entries
                .iter()
                .all(|entry| self.is_fully_deleted(entry, deleted)),
            // `name` cannot be listed, so assume that it is a file.
            Err(_) => deleted.contains(name),
        }
    }

    fn is_current(&self, name: &str, content: &[u8]) -> io::Result<bool> {
        let mut file = self.tree.file(name)?;
        let metadata = file.metadata()?;
        if metadata.len() != content.len() as u64 || !self.permissions.fit(&metadata) {
            return Ok(false);
        }
        let mut bytes = vec![0; content.len()];
        file.read_exact(&mut bytes)?;
        Ok(bytes == content)
    }

    /// Writes `files` to the staging directory, and returns that directory's path. The user's check
    /// command validates this copy before the real files are replaced.
    pub(crate) fn stage_copy(&self, files: &Files) -> Result<PathBuf, FolderError> {
        let staging = staging_name(&self.tag);
        for (name, content) in files {
            let written = self.write_new(&format!("{staging}/{name}"), name, content);
            written.map_err(|error| self.tree.failure(name, &error))?;
        }
        Ok(self.tree.path.join(staging))
    }

    /// Empties the staging directory, which holds a copy of the new files for the user's check
    /// command. Otherwise an application that reads the destination directory recursively would
    /// find that copy too.
    pub(crate) fn drop_copy(&self) {
        if self.lock.is_none() {
            return;
        }
        let entries = self
            .tree
            .entries(&staging_name(&self.tag))
            .unwrap_or_default();
        for entry in entries {
            let _ = self.tree.remove_all(&entry);
        }
    }

    /// Writes a file at the temporary path `staged`, with the permissions that `name` should have.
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
            self.remove_empty_parents(name);
        }
        Ok(())
    }

    /// Removes the directories above the deleted file `name` that are now empty, innermost first.
    fn remove_empty_parents(&self, name: &str) {
        for parent in parents(name).rev() {
            // Keep an empty directory if somebody has customised its permissions. If it were
            // removed and later created again, those permissions would be lost.
            let can_be_recreated = self.tree.has_new_permissions(parent, self.permissions);
            if !can_be_recreated {
                break;
            }
            let removed = self.tree.remove_empty(parent);
            if removed.is_err() {
                break;
            }
        }
    }

    /// Ends an update of the synced files, by removing the staging directory.
    ///
    /// A half-done update is first rolled back. If that fails, the staging directory stays, so that
    /// the next process tries the rollback again.
    pub fn finish(&self) {
        if self.lock.is_some() && Moves::recover(self).is_ok() {
            let _ = self.tree.remove_all(&staging_name(&self.tag));
        }
    }
}

/// Returns true if a staging directory exists, which means that an earlier update did not finish.
pub(crate) fn has_staging(folder: &Path, tag: &str) -> bool {
    folder.join(staging_name(tag)).exists()
}

fn staging_name(tag: &str) -> String {
    format!("{RESERVED}new{tag}")
}
