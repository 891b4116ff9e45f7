//! Updates the files of a synced directory by a list of renames (moves) that can be rolled back.
//! A rename cannot cross a mount, so each affected directory gets a hidden subdirectory. For move
//! number N, the new file waits there as `N.new`, and the old one is kept there as `N.old`.
//!
//! The list is first written to a file named `plan`. That file is renamed to `intent` for exactly
//! as long as old and new files may be mixed, so a process that finds `intent` must roll back. The
//! remaining hidden files show which moves have been made.
//!
//! Invariant: a rollback needs no new file, and may itself be interrupted.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;

use serde::{Deserialize, Serialize};
use tribune_os::files::{NEEDS_WRITE_OUT, sync_all, sync_file_system, write_out};
use tribune_os::posix::fs::FileType;
use tribune_sorted::SortedSet;

use super::spelling::paths;
use super::tree::{parents, split};
use super::{Changes, Folder, FolderError, Permissions, RESERVED};

/// With more files than this, syncing each whole file system once is faster than syncing each file.
const SINGLE_SYNCS_MAX: usize = 64;
/// The path of the synced directory itself. All other paths are relative to it.
const ROOT: &str = "";
/// The name of the file that lists the renames of an update. It has this name before the first
/// rename and after the last. In between it is named `INTENT`, so that a process that starts after
/// a crash knows that it must roll back.
const PLAN: &str = "plan";
/// The file that lists the renames of an update has this name while those renames are being made,
/// and is named `PLAN` before and afterwards. Finding this name after a crash means that the update
/// must be rolled back.
const INTENT: &str = "intent";

/// What an update does to one path in the synced directory. Each action is carried out by renaming,
/// so that it can be rolled back. For example, `Delete` moves the file into a hidden directory.
///
/// The order of the variants matters: `Moves::plan` sorts the actions on one path by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Action {
    Delete,
    /// Adds a file, or a new directory with all of its files.
    Add,
    Replace,
}

/// The list of renames that brings a synced directory up to date.
pub(super) struct Moves<'a> {
    folder: &'a Folder,
    /// Each path with what happens to it, in the order of execution.
    pub all: Vec<(String, Action)>,
}

impl<'a> Moves<'a> {
    /// Works out the renames that carry out `changes`. Nothing is written yet.
    pub fn plan(folder: &'a Folder, changes: &Changes) -> Result<Moves<'a>, FolderError> {
        // `respelled` maps a new path to an existing one that the file system cannot tell apart
        // from it, such as `db` to `DB`. The existing one must make way.
        let old_spellings: SortedSet<&str> =
            changes.respelled.values().map(String::as_str).collect();
        let mut moves = SortedSet::new();
        for path in &changes.deleted {
            // A file is deleted by moving it into a hidden directory. It needs no move of its own
            // in two cases:
            // - The file or a directory above it is replaced by a name that the file system treats
            //   as the same, such as `DB` by `db`. The old names are in `old_spellings`, and are
            //   moved away by `early_deletes` below.
            // - A new file replaces a directory above it, which moves that whole directory away.
            let goes_with_old_spelling = paths(path).any(|path| old_spellings.contains(path));
            if goes_with_old_spelling {
                continue;
            }
            let file_replaces_parent =
                parents(path).any(|parent| changes.written.contains_key(parent));
            if !file_replaces_parent && is_non_directory(folder, path)? {
                moves.insert((path.clone(), Action::Delete));
            }
        }
        for file in changes.written.keys() {
            let (path, actions) = actions_to_write(folder, changes, file)?;
            moves.extend(actions.iter().map(|action| (path.to_owned(), *action)));
        }

        // A file system that ignores case cannot add `db` while `DB` exists. So delete the paths in
        // `old_spellings` before anything is added.
        let early_deletes = old_spellings
            .into_iter()
            .map(|name| (name.to_owned(), Action::Delete));
        Ok(Moves {
            folder,
            all: early_deletes.chain(moves).collect(),
        })
    }

    /// Carries out the update, and rolls it back if a step fails.
    pub fn run(&self, changes: &Changes) -> Result<(), FolderError> {
        let result = self.prepare_and_move(changes);
        // Call `recover` even after a success, because it also removes the temporary files.
        let recovered = Moves::recover(self.folder);
        result?;
        recovered?;
        Ok(())
    }

    fn prepare_and_move(&self, changes: &Changes) -> Result<(), FolderError> {
        // `prepare` writes the list of renames to a file, and finally names that file `INTENT`. If
        // the process crashes from then on, that name tells the next process to roll back.
        self.prepare(changes)?;
        let is_back = false;
        for number in 0..self.all.len() {
            self.go(number, is_back)?;
        }
        self.rename_list(INTENT, PLAN)
    }

    /// Rolls back an unfinished update, and removes the hidden files of any update. Returns false
    /// if there was nothing to roll back.
    pub fn recover(folder: &Folder) -> Result<bool, FolderError> {
        let tree = &folder.tree;
        let mut moves = Moves {
            folder,
            all: Vec::new(),
        };
        let intent = tree.text(&moves.list_path(INTENT))?;
        if let Some(text) = &intent {
            moves.all = parse_list(text).ok_or_else(|| moves.damaged_intent())?;
            let is_back = true;
            for number in (0..moves.all.len()).rev() {
                moves.go(number, is_back)?;
            }
            moves.rename_list(INTENT, PLAN)?;
        } else if let Ok(Some(text)) = tree.text(&moves.list_path(PLAN)) {
            // The list of moves shows in which directories an earlier update has left temporary
            // files. A damaged list counts as empty, because an update creates its other temporary
            // files only after the list is complete.
            moves.all = parse_list(&text).unwrap_or_default();
        }

        // Also remove the copy of the new files that was made for the user's check command.
        folder.drop_copy();
        // Remove the update's hidden directories in reverse order, so that the one at the top of
        // the synced directory goes last. It holds the list of the update's renames. If this
        // cleanup is interrupted, the next cleanup needs that list to find the remaining hidden
        // directories.
        for (affected, hidden) in moves.directories().iter().rev() {
            tree.remove_all(hidden)
                .map_err(|error| tree.failure(affected, &error))?;
        }
        let was_rolled_back = intent.is_some();
        Ok(was_rolled_back)
    }

    /// Returns the error for a damaged `intent` file, which lists the renames that a rollback must
    /// undo. A crash cannot cause this, because the list is fully written before it is renamed to
    /// `intent`. An operator must therefore check the synced files.
    fn damaged_intent(&self) -> FolderError {
        FolderError(format!(
            "cannot roll back an interrupted update of {}, so old and new files may be mixed: {} \
             is damaged. Check the files, and then delete it",
            self.folder.tree.path.display(),
            self.list_path(INTENT)
        ))
    }

    /// Prepares an update, so that only renames are needed to complete it. This does all the work
    /// that needs disk space: it saves the list of moves, writes the new files to temporary paths,
    /// and backs up the files that they will replace.
    pub fn prepare(&self, changes: &Changes) -> Result<(), FolderError> {
        let tree = &self.folder.tree;
        for (affected, hidden) in self.directories() {
            self.create_hidden_directory(affected, &hidden)
                .map_err(|error| tree.failure(affected, &error))?;
        }

        let syncs_each = changes.written.len() <= SINGLE_SYNCS_MAX;
        for (number, (path, action)) in self.all.iter().enumerate() {
            let [new, old] = self.new_and_old_paths(number, path);
            if *action == Action::Replace {
                self.keep_old(path, &old)
                    .map_err(|error| tree.failure(path, &error))?;
            }
            if *action != Action::Delete {
                self.stage_path(changes, path, &new, syncs_each)?;
            }
        }
        if !syncs_each {
            self.sync_file_systems()?;
        }
        self.rename_list(PLAN, INTENT)
    }

    /// Writes what will become `path` to the temporary path `new`: a single file, or a directory
    /// with all of its files.
    fn stage_path(
        &self,
        changes: &Changes,
        path: &str,
        new: &str,
        syncs_each: bool,
    ) -> Result<(), FolderError> {
        // `0` follows `/` in ASCII, so this range covers all files below the directory `path`.
        let below = changes
            .written
            .range(format!("{path}/")..format!("{path}0"));
        let files = changes.written.get_key_value(path).into_iter().chain(below);
        for (file, content) in files {
            let staged = file.replacen(path, new, 1);
            self.stage_file(&staged, file, content, new, syncs_each)
                .map_err(|error| self.folder.tree.failure(file, &error))?;
        }
        Ok(())
    }

    /// Creates `hidden`, the subdirectory that holds the temporary files for `directory`. If
    /// `directory` is the root of the synced tree, also writes the list of planned renames to the
    /// file `plan` in it.
    fn create_hidden_directory(&self, directory: &str, hidden: &str) -> io::Result<()> {
        let tree = &self.folder.tree;
        tree.hidden_directory(hidden)?;
        if directory == ROOT {
            let mut list = tree.create(&self.list_path(PLAN), Permissions::default())?;
            list.write_all(&serde_json::to_vec(&self.all)?)?;
            sync_all(&list)?;
        }
        Ok(())
    }

    /// Writes the new content of `file` to the temporary path `staged`. `new` is the
    /// temporary path that will later be renamed into place. That is `staged` itself, or a
    /// directory above it if a whole new directory is being added.
    fn stage_file(
        &self,
        staged: &str,
        file: &str,
        content: &[u8],
        new: &str,
        syncs_each: bool,
    ) -> io::Result<()> {
        let written = self.folder.write_new(staged, file, content)?;
        // A small update syncs each file to disk (`syncs_each`). A large one syncs the whole file
        // system once, later. On some operating systems (`NEEDS_WRITE_OUT`), that covers only files
        // that `write_out` has already sent to the drive's cache.
        let is_left_to_later_sync = !syncs_each && !NEEDS_WRITE_OUT;
        if is_left_to_later_sync {
            return Ok(());
        }
        let sync = if syncs_each { sync_all } else { write_out };
        sync(&written)?;
        // The file may be part of a new directory that will be renamed into place as a whole. Then
        // also sync that directory (`new`) and those between it and the file (`staged`), so that
        // their entries survive a crash. Every `parent` is a prefix of `staged`, so its length is
        // enough to select them.
        for parent in parents(staged).filter(|parent| parent.len() >= new.len()) {
            sync(&self.folder.tree.directory(parent)?)?;
        }
        Ok(())
    }

    /// Preserves the file `name` at the path `old` for a rollback, by a hard link or else a copy.
    fn keep_old(&self, name: &str, old: &str) -> io::Result<()> {
        let tree = &self.folder.tree;
        match tree.link(name, old) {
            // The hard link for the backup could not be created, so copy the file instead.
            // `CrossesDevices` is an exception, and is returned as an error. It means that the file
            // is itself a mount point, so the update could not replace it by a rename anyway.
            Err(error) if error.kind() != io::ErrorKind::CrossesDevices => {
                let mut file = tree.file(name)?;
                let mut copy = tree.create(old, Permissions::default())?;
                self.folder
                    .permissions
                    .set_on_file(&copy, Some(&file), None)?;
                io::copy(&mut file, &mut copy)?;
                sync_all(&copy)
            }
            linked => linked,
        }
    }

    /// Carries out the rename at position `number` in `self.all`. It either puts a new file in
    /// place, or removes an old file by moving it to a hidden directory. If `is_back` is true,
    /// undoes the rename instead, provided that it has taken place.
    pub fn go(&self, number: usize, is_back: bool) -> Result<(), FolderError> {
        let Some((name, action)) = self.all.get(number) else {
            return Ok(());
        };
        let tree = &self.folder.tree;
        let [new, old] = self.new_and_old_paths(number, name);
        let renamed = if is_back {
            self.undo_move(*action, name, &new, &old)
        } else if *action == Action::Delete {
            tree.rename(name, &old)
        } else {
            tree.rename(&new, name)
        };
        renamed.map_err(|error| tree.failure(name, &error))
    }

    /// Undoes the move of the path `name`, unless it was never made or is already undone. The
    /// temporary paths `new` and `old` show which is the case:
    ///
    /// - `Add`: while the move is in effect, `new` is missing. There is no `old`.
    /// - `Replace`: while the move is in effect, `new` is missing and `old` exists.
    /// - `Delete`: while the move is in effect, `old` exists. There is no `new`.
    ///
    /// A `Delete` and an `Add` of the same path are two moves, each with its own temporary paths.
    fn undo_move(&self, action: Action, name: &str, new: &str, old: &str) -> io::Result<()> {
        let tree = &self.folder.tree;
        let exists = |path: &str| tree.type_of(path).map(|found| found.is_some());
        if exists(new)? {
            // The new content is still at its temporary path, so there is no rename to undo.
            return Ok(());
        }
        // Move an added file back to its temporary path. If the hidden directory has vanished, as
        // can happen on a tmpfs, the file stays in place so that the rest of the rollback can go
        // on.
        let (hidden_directory, _) = split(new);
        if action == Action::Add && exists(name)? && exists(hidden_directory)? {
            return tree.rename(name, new);
        }
        // Put back the file that was replaced or deleted.
        if exists(old)? {
            return tree.rename(old, name);
        }
        Ok(())
    }

    /// Renames the file that lists an update's renames. Naming it `INTENT` records on disk that old
    /// and new files may be mixed from now on. Naming it `PLAN` records that they are all old or
    /// all new again. The directories are synced first, and the new name afterwards.
    fn rename_list(&self, from: &str, to: &str) -> Result<(), FolderError> {
        self.sync_directories()?;
        let tree = &self.folder.tree;
        let renamed = tree.rename(&self.list_path(from), &self.list_path(to));
        renamed
            .and_then(|()| sync_all(&tree.directory(&self.hidden_path(ROOT))?))
            .map_err(|error| tree.failure(ROOT, &error))
    }

    fn sync_directories(&self) -> Result<(), FolderError> {
        self.for_each_directory(&mut |directory| sync_all(directory))
    }

    /// Flushes each file system on which this update renames files. Each one is flushed only once.
    fn sync_file_systems(&self) -> Result<(), FolderError> {
        let mut devices = BTreeSet::new();
        self.for_each_directory(&mut |directory| {
            let is_new_device = devices.insert(directory.metadata()?.dev());
            if is_new_device {
                sync_file_system(directory)?;
            }
            Ok(())
        })
    }

    /// Calls `visit` for each directory in which this update renames files, and for the hidden
    /// subdirectory that holds its temporary files.
    fn for_each_directory(
        &self,
        visit: &mut dyn FnMut(&File) -> io::Result<()>,
    ) -> Result<(), FolderError> {
        let tree = &self.folder.tree;
        for (affected, hidden) in self.directories() {
            for path in [affected, &hidden] {
                // A directory may be missing: a tmpfs loses its directories in a power cut.
                let Ok(directory) = tree.directory(path) else {
                    continue;
                };
                visit(&directory).map_err(|error| tree.failure(affected, &error))?;
            }
        }
        Ok(())
    }

    /// Returns the root of the synced tree and each directory in which this update renames files.
    /// Each comes with the path of the hidden subdirectory that holds its temporary files.
    fn directories(&self) -> Vec<(&str, String)> {
        let affected = self.all.iter().map(|(name, _)| split(name).0);
        let names: SortedSet<&str> = affected.chain([ROOT]).collect();
        names
            .into_iter()
            .map(|name| (name, self.hidden_path(name)))
            .collect()
    }

    /// Returns the path of the hidden subdirectory that holds the temporary files for `directory`.
    ///
    /// Two `sync` blocks may write to the same directory if one block's root lies inside the
    /// other's. To keep their temporary files apart, the subdirectory's name includes how deep
    /// `directory` lies below this block's root.
    fn hidden_path(&self, directory: &str) -> String {
        let tag = &self.folder.tag;
        match directory {
            ROOT => format!("{RESERVED}0{tag}"),
            _ => format!(
                "{directory}/{RESERVED}{}{tag}",
                directory.split('/').count()
            ),
        }
    }

    /// Returns the temporary paths for move `number` of the file `name`: one for its new content,
    /// and one for the backup of its old content.
    fn new_and_old_paths(&self, number: usize, name: &str) -> [String; 2] {
        ["new", "old"].map(|which| format!("{}/{number}.{which}", self.hidden_path(split(name).0)))
    }

    /// Returns the path of the file that lists the moves. `file_name` is `PLAN` or `INTENT`.
    fn list_path(&self, file_name: &str) -> String {
        format!("{}/{file_name}", self.hidden_path(ROOT))
    }
}

/// Returns the actions that put the new `file` in place, and the path to which they apply. That is
/// `file` itself, or a directory above it that is added with all its files by a single rename.
fn actions_to_write<'a>(
    folder: &Folder,
    changes: &Changes,
    file: &'a str,
) -> Result<(&'a str, &'static [Action]), FolderError> {
    // `path` replaces an existing path that differs only in case or Unicode normalisation, as `db`
    // may replace `DB`. The old path is deleted separately, so `path` only has to be added.
    if let Some(path) = changes.respelled_path(file) {
        return Ok((path, [Action::Add].as_slice()));
    }
    let is_new = |parent: &&str| !matches!(type_of(folder, parent), Ok(Some(FileType::Directory)));
    let new_parent = parents(file).find(is_new);
    let existing_type = type_of(folder, file)?;
    let (path, actions): (_, &[_]) = match (new_parent, existing_type) {
        (Some(parent), _) => (parent, &[Action::Add]),
        (None, None) => (file, &[Action::Add]),
        (None, Some(FileType::Directory)) => (file, &[Action::Delete, Action::Add]),
        (None, Some(_)) => (file, &[Action::Replace]),
    };
    Ok((path, actions))
}

/// True if `path` exists, and is not a directory.
fn is_non_directory(folder: &Folder, path: &str) -> Result<bool, FolderError> {
    Ok(type_of(folder, path)?.is_some_and(|kind| kind != FileType::Directory))
}

/// Returns the type of the file at `path`, or `None` if there is none.
fn type_of(folder: &Folder, path: &str) -> Result<Option<FileType>, FolderError> {
    let tree = &folder.tree;
    tree.type_of(path)
        .map_err(|error| tree.failure(path, &error))
}

/// Parses the JSON list of an update's renames. Returns `None` if the list is damaged, or if a path
/// has a segment such as `..` and could point outside the synced directory.
fn parse_list(text: &str) -> Option<Vec<(String, Action)>> {
    let moves: Vec<(String, Action)> = serde_json::from_slice(text.as_bytes()).ok()?;
    let mut segments = moves.iter().flat_map(|(name, _)| name.split('/'));
    if segments.any(|segment| matches!(segment, "" | "." | "..")) {
        return None;
    }
    Some(moves)
}
