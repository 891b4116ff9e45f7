//! The directory for temporary files, which is inside Consul's data directory so that it is on the
//! same disk.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::{fs, io};

use tempfile::TempDir;
use tribune_config::in_place::WORK_DIR;

use super::file_errors::{about, unless_missing};

/// Creates a temporary directory, which only its owner can read.
pub(super) fn scratch(dir: &Path) -> io::Result<TempDir> {
    let work_dir = dir.join(WORK_DIR);
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(&work_dir).map_err(about(&work_dir))?;
    tempfile::tempdir_in(&work_dir).map_err(about(&work_dir))
}

pub(super) fn delete(dir: &Path) -> io::Result<()> {
    let work_dir = dir.join(WORK_DIR);
    unless_missing(fs::remove_dir_all(&work_dir)).map_err(about(&work_dir))
}

pub(super) fn delete_if_empty(dir: &Path) -> io::Result<()> {
    match fs::remove_dir(dir.join(WORK_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => unless_missing(removed),
    }
}
