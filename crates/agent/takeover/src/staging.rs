//! Replaces several files of a directory atomically. They are written to a subdirectory, and
//! renaming that commits them. After a crash, the next start moves the remaining files into place.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use tribune_disk::private_file;

/// The temporary subdirectory in which `commit` writes the imported files. If a crash leaves it
/// behind, its content is discarded.
const INCOMPLETE: &str = "import.incomplete";
/// The `INCOMPLETE` subdirectory is renamed to this once all imported files are written. The rename
/// commits the import atomically.
const COMMITTED: &str = "import.committed";

/// The name and the content of a file.
pub type StagedFile = (String, Vec<u8>);

/// Writes the files durably. Once this returns, [`finish`] will put all of them into place, even
/// after a crash.
pub fn commit(dir: &Path, files: &[StagedFile]) -> io::Result<()> {
    let incomplete = dir.join(INCOMPLETE);
    if incomplete.exists() {
        fs::remove_dir_all(&incomplete)?;
    }
    fs::create_dir(&incomplete)?;
    for (name, content) in files {
        private_file::write(&incomplete.join(name), content)?;
    }
    fs::rename(&incomplete, dir.join(COMMITTED))?;
    sync_dir(dir)
}

/// Completes an atomic replacement of files, by moving them from the subdirectory `COMMITTED` into
/// `dir`. Does nothing if that subdirectory does not exist.
pub fn finish(dir: &Path) -> io::Result<()> {
    let committed = dir.join(COMMITTED);
    if !committed.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(&committed)?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), dir.join(entry.file_name()))?;
    }
    sync_dir(dir)?;
    fs::remove_dir(&committed)?;
    sync_dir(dir)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    tribune_os::files::sync_all(&File::open(dir)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(content: &str) -> [StagedFile; 2] {
        ["a", "b"].map(|name| (name.to_owned(), content.into()))
    }

    fn contents(dir: &Path) -> [String; 2] {
        ["a", "b"].map(|name| fs::read_to_string(dir.join(name)).unwrap())
    }

    #[test]
    fn after_a_crash_all_files_are_old_or_all_are_new() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        commit(dir, &files("old")).unwrap();
        finish(dir).unwrap();

        // A crash before the commit.
        commit(
            dir,
            &[
                ("c".to_owned(), Vec::new()),
                ("a".to_owned(), "lost".into()),
            ],
        )
        .unwrap();
        fs::rename(dir.join(COMMITTED), dir.join(INCOMPLETE)).unwrap();
        finish(dir).unwrap();
        assert_eq!(contents(dir), ["old", "old"]);

        // A crash after the first file was moved.
        commit(dir, &files("new")).unwrap();
        fs::rename(dir.join(COMMITTED).join("a"), dir.join("a")).unwrap();
        finish(dir).unwrap();
        assert_eq!(contents(dir), ["new", "new"]);
        assert_eq!(fs::read_dir(dir).unwrap().count(), 2);
    }
}
