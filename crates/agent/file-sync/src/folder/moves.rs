//! An update as a list of renames that can be rolled back. A rename cannot cross a mount, so new
//! files wait in a hidden directory next to their destination, and old ones are kept there.
//!
//! The list is written first, as `plan`. It is named `intent` exactly while files may be mixed:
//! whoever finds that name rolls back. The remaining files show how far each move has got.
//! Invariant: a rollback needs no new file, and may itself be interrupted.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;

use serde::{Deserialize, Serialize};
use tribune_os::files::{NEEDS_WRITE_OUT, sync_all, sync_file_system, write_out};
use tribune_os::posix::fs::FileType;
use tribune_sorted::SortedSet;

use super::spelling::paths;
use super::tree::{parents, split};
use super::{Changes, Folder, FolderError, Permissions, RESERVED};

/// Above so many files, one wait for each disk is shorter than one for each file.
const SINGLE_SYNCS_MAX: usize = 64;

/// In this order for one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Action {
    Delete,
    /// A file, or a new directory with all of its files.
    Add,
    Replace,
}

pub(super) struct Moves<'a> {
    folder: &'a Folder,
    pub all: Vec<(String, Action)>,
}

impl<'a> Moves<'a> {
    pub fn plan(folder: &'a Folder, changes: &Changes) -> Result<Moves<'a>, FolderError> {
        let type_of = |name: &str| {
            folder
                .tree
                .type_of(name)
                .map_err(|it| folder.tree.failure(name, &it))
        };
        let old_spellings: SortedSet<&str> =
            changes.respelled.values().map(String::as_str).collect();
        let mut all = SortedSet::new();
        for name in &changes.deleted {
            if paths(name).any(|path| old_spellings.contains(path)) {
                continue;
            }
            let goes_with_parent = parents(name).any(|it| changes.written.contains_key(it));
            if !goes_with_parent && type_of(name)?.is_some_and(|it| it != FileType::Directory) {
                all.insert((name.clone(), Action::Delete));
            }
        }
        for name in changes.written.keys() {
            if let Some(path) = changes.respelled_path(name) {
                all.insert((path.to_owned(), Action::Add));
                continue;
            }
            let is_new = |parent: &&str| !matches!(type_of(parent), Ok(Some(FileType::Directory)));
            let (name, actions): (_, &[_]) = match (parents(name).find(is_new), type_of(name)?) {
                (Some(parent), _) => (parent, &[Action::Add]),
                (None, None) => (name, &[Action::Add]),
                (None, Some(FileType::Directory)) => (name, &[Action::Delete, Action::Add]),
                (None, Some(_)) => (name, &[Action::Replace]),
            };
            all.extend(actions.iter().map(|action| (name.to_owned(), *action)));
        }
        // These go first, wherever their new spellings are sorted.
        let first = old_spellings
            .into_iter()
            .map(|name| (name.to_owned(), Action::Delete));
        Ok(Moves {
            folder,
            all: first.chain(all).collect(),
        })
    }

    pub fn run(&self, changes: &Changes) -> Result<(), FolderError> {
        let done = self.prepare(changes).and_then(|()| {
            (0..self.all.len()).try_for_each(|number| self.go(number, false))?;
            self.rename_list("intent", "plan")
        });
        done.and(Moves::recover(self.folder)).map(drop)
    }

    /// Rolls back an update that has not reached its end, and removes its hidden files. False
    /// if there was nothing to roll back.
    pub fn recover(folder: &Folder) -> Result<bool, FolderError> {
        let tree = &folder.tree;
        let mut moves = Moves {
            folder,
            all: Vec::new(),
        };
        let intent = tree.text(&moves.list("intent"))?;
        let text = intent
            .clone()
            .or(tree.text(&moves.list("plan")).ok().flatten())
            .unwrap_or_default();
        // A plan that was cut short has no other files yet.
        moves.all = serde_json::from_slice(text.as_bytes()).unwrap_or_default();
        if moves
            .all
            .iter()
            .any(|(name, _)| name.split('/').any(|it| matches!(it, "" | "." | "..")))
        {
            moves.all.clear();
        }
        if intent.is_some() {
            (0..moves.all.len())
                .rev()
                .try_for_each(|number| moves.go(number, true))?;
            moves.rename_list("intent", "plan")?;
        }
        folder.drop_copy();
        // The one with the list goes last.
        moves
            .directories()
            .iter()
            .rev()
            .try_for_each(|(name, hidden)| {
                tree.remove_all(hidden)
                    .map_err(|it| tree.failure(name, &it))
            })?;
        Ok(intent.is_some())
    }

    /// Does all that needs space, and then records the intent.
    pub fn prepare(&self, changes: &Changes) -> Result<(), FolderError> {
        let tree = &self.folder.tree;
        for (name, hidden) in self.directories() {
            let create = || {
                tree.hidden_directory(&hidden)?;
                if name.is_empty() {
                    let mut list = tree.create(&self.list("plan"), Permissions::default())?;
                    list.write_all(&serde_json::to_vec(&self.all)?)?;
                    sync_all(&list)?;
                }
                Ok(())
            };
            create().map_err(|error| tree.failure(name, &error))?;
        }
        let syncs_each = changes.written.len() <= SINGLE_SYNCS_MAX;
        let sync = if syncs_each { sync_all } else { write_out };
        for (number, (name, action)) in self.all.iter().enumerate() {
            let [new, old] = self.hidden_names(number, name);
            if *action == Action::Replace {
                self.keep_old(name, &old)
                    .map_err(|error| tree.failure(name, &error))?;
            }
            let below = changes
                .written
                .range(format!("{name}/")..format!("{name}0"));
            let files = changes.written.get_key_value(name).into_iter().chain(below);
            for (file, content) in files.filter(|_| *action != Action::Delete) {
                let staged = file.replacen(name, &new, 1);
                let write = || {
                    let written = self.folder.write_new(&staged, file, content)?;
                    if syncs_each || NEEDS_WRITE_OUT {
                        sync(&written)?;
                        parents(&staged)
                            .filter(|it| it.len() >= new.len())
                            .try_for_each(|parent| sync(&tree.directory(parent)?))?;
                    }
                    Ok(())
                };
                write().map_err(|error| tree.failure(file, &error))?;
            }
        }
        if !syncs_each {
            self.sync(true)?;
        }
        self.rename_list("plan", "intent")
    }

    /// Links the old file, or else copies it.
    fn keep_old(&self, name: &str, old: &str) -> io::Result<()> {
        let tree = &self.folder.tree;
        match tree.link(name, old) {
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

    /// Makes one move, or takes it back if it was made.
    pub fn go(&self, number: usize, is_back: bool) -> Result<(), FolderError> {
        let Some((name, action)) = self.all.get(number) else {
            return Ok(());
        };
        let tree = &self.folder.tree;
        let [new, old] = self.hidden_names(number, name);
        let exists = |name: &str| tree.type_of(name).map(|found| found.is_some());
        let rename = || match (action, is_back) {
            (Action::Delete, false) => tree.rename(name, &old),
            (_, false) => tree.rename(&new, name),
            (_, true) if exists(&new)? => Ok(()),
            (Action::Add, true) if exists(name)? && exists(split(&new).0)? => {
                tree.rename(name, &new)
            }
            (_, true) if exists(&old)? => tree.rename(&old, name),
            (_, true) => Ok(()),
        };
        rename().map_err(|error| tree.failure(name, &error))
    }

    /// Durably, and after all that was done before.
    fn rename_list(&self, from: &str, to: &str) -> Result<(), FolderError> {
        self.sync(false)?;
        let tree = &self.folder.tree;
        let renamed = tree.rename(&self.list(from), &self.list(to));
        renamed
            .and_then(|()| sync_all(&tree.directory(&self.hidden(""))?))
            .map_err(|it| tree.failure("", &it))
    }

    /// Syncs the directories of the moves, or the whole disks that they are on.
    fn sync(&self, syncs_disks: bool) -> Result<(), FolderError> {
        let tree = &self.folder.tree;
        let mut disks = BTreeSet::new();
        for (name, hidden) in self.directories() {
            // A tmpfs has lost its directories after a power cut.
            let mut both = [name, &hidden]
                .into_iter()
                .flat_map(|it| tree.directory(it));
            let synced = both.try_for_each(|directory| match syncs_disks {
                true if disks.insert(directory.metadata()?.dev()) => sync_file_system(&directory),
                true => Ok(()),
                false => sync_all(&directory),
            });
            synced.map_err(|error| tree.failure(name, &error))?;
        }
        Ok(())
    }

    /// The top and each directory with a move, with their hidden directories.
    fn directories(&self) -> Vec<(&str, String)> {
        let names = self.all.iter().map(|(name, _)| split(name).0).chain([""]);
        let names: SortedSet<&str> = names.collect();
        names
            .into_iter()
            .map(|name| (name, self.hidden(name)))
            .collect()
    }

    /// Its name has the depth, since another block may keep a subdirectory.
    fn hidden(&self, directory: &str) -> String {
        let tag = &self.folder.tag;
        match directory {
            "" => format!("{RESERVED}0{tag}"),
            _ => format!(
                "{directory}/{RESERVED}{}{tag}",
                directory.split('/').count()
            ),
        }
    }

    fn hidden_names(&self, number: usize, name: &str) -> [String; 2] {
        ["new", "old"].map(|which| format!("{}/{number}.{which}", self.hidden(split(name).0)))
    }

    fn list(&self, name: &str) -> String {
        format!("{}/{name}", self.hidden(""))
    }
}
