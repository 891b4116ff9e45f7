//! A copy of the workspace with the edits of a list, in the build directory.
//! Invariant: a file is written only if it differs, so that cargo rebuilds only what has changed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::edits::edited_files;
use crate::workspace::{self, Tree};

/// Creates or updates the copy with this name.
pub fn with_edits(name: &str, list: &'static str) -> Result<Tree> {
    let root = workspace::root();
    let folder = workspace::target().join(name);
    let copy = Tree {
        root: folder.join("source"),
        target: folder.join("build"),
    };
    let mut edited = edited_files(&root.join("crates"), list)?;
    let mut copied = BTreeSet::new();
    for file in workspace::files()? {
        let bytes = match file
            .strip_prefix("crates/")
            .and_then(|file| edited.remove(file))
        {
            Some(text) => text.into_bytes(),
            None => fs::read(root.join(&file))?,
        };
        let path = copy.root.join(file);
        if !fs::read(&path).is_ok_and(|old| old == bytes) {
            fs::create_dir_all(path.parent().context("a file without a directory")?)?;
            fs::write(&path, bytes)?;
        }
        copied.insert(path);
    }
    remove_others(&copy.root, &copied)?;
    Ok(copy)
}

/// Removes the files that the workspace has lost since the last copy, and empty directories.
fn remove_others(folder: &Path, kept: &BTreeSet<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_others(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    if fs::read_dir(folder)?.next().is_none() {
        fs::remove_dir(folder)?;
    }
    Ok(())
}
