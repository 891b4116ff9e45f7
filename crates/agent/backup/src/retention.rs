//! Names scheduled backups, and deletes the old ones by these names.
//!
//! Invariant: it deletes only backups of this cluster.

use std::path::Path;
use std::{fs, io};

use jiff::Timestamp;
use tribune_config::runtime::BackupConfig;

const COMPLETE: &str = ".snap";

#[derive(Clone)]
pub(super) struct BackupName {
    /// What the names of all backups of this cluster begin with.
    pub prefix: String,
    pub file: String,
}

impl BackupName {
    pub fn new(cluster: uuid::Uuid, index: u64) -> BackupName {
        let prefix = format!("tribune-{:08x}-", cluster.as_fields().0);
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        BackupName { file: format!("{prefix}{time}-{index}{COMPLETE}"), prefix }
    }

    /// The index in the name of another backup of this cluster.
    fn index_of(&self, file: &str) -> Option<u64> {
        let (_, index) =
            file.strip_prefix(&self.prefix)?.strip_suffix(COMPLETE)?.split_once('-')?;
        index.parse().ok()
    }
}

pub(super) fn files(directory: &Path) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    fs::read_dir(directory)?.map(|entry| entry.map(name)).collect()
}

pub(super) fn delete_old(
    directory: &Path,
    config: &BackupConfig,
    newest: &BackupName,
) -> io::Result<()> {
    let others = files(directory)?.into_iter().filter(|file| *file != newest.file);
    let mut others: Vec<_> =
        others.filter_map(|file| Some((newest.index_of(&file)?, directory.join(file)))).collect();
    others.sort();
    for (newer, (_, path)) in (1..).zip(others.iter().rev()) {
        let age = path.metadata()?.modified()?.elapsed().unwrap_or_default();
        let is_old = !config.keep_for.is_zero() && age > config.keep_for;
        if is_old || (config.keep > 0 && newer >= config.keep) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
