//! Reads the files of a directory for a push or a pull. Hidden files, such as `.git`, are left out.
//! Symbolic links are refused, because a link in a repository could point to any file on the
//! machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tribune_client::io_text;
use tribune_file_sync::folder::Files;

/// The most bytes that are read from a directory. This is more than `kv push` can write at once,
/// because the written data can be much smaller than the files. With `-spread`, each file is parsed
/// and only its values become KV keys, without the comments.
const BYTES_MAX: u64 = 64 << 20;
const FILES_MAX: usize = 100_000;

/// A file or directory that cannot be read as keys.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub(super) struct ReadError {
    path: PathBuf,
    problem: Problem,
}

/// The reason for a [`ReadError`].
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("{}", io_text(.0))]
    Io(std::io::Error),
    #[error("the name is not UTF-8")]
    Name,
    #[error("links are refused")]
    Link,
    #[error("it is not a regular file")]
    NotRegular,
    #[error("it has more than 64 MiB or 100,000 files")]
    TooLarge,
}

/// Returns true if a component of the path starts with a dot, other than `.` and `..`.
pub(super) fn is_hidden(name: &str) -> bool {
    name.split('/')
        .any(|part| part.starts_with('.') && part != "." && part != "..")
}

/// Returns the files below `root`, and a list of the hidden files that were skipped. That list
/// leaves out Git's and Tribune's own files, because nobody expects them to become keys.
pub(super) fn read(root: &Path) -> Result<(Files, BTreeSet<String>), ReadError> {
    let failed = |name: &str, problem| ReadError {
        path: root.join(name),
        problem,
    };
    let mut hidden = BTreeSet::new();
    let mut files = Files::new();
    let mut total_bytes = 0;
    // The folders still to read, as prefixes of relative paths: `a/b/`, or empty for `root` itself.
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        let entries = list_entries(&root.join(&folder))
            .map_err(|error| failed(&folder, Problem::Io(error)))?;
        for entry in entries {
            let name = format!("{folder}{}", entry.file_name().to_string_lossy());
            if is_hidden(&name) {
                let file_name = &name[folder.len()..];
                if !belongs_to_git_or_tribune(file_name) {
                    hidden.insert(name);
                }
                continue;
            }
            let metadata = entry
                .metadata()
                .map_err(|error| failed(&name, Problem::Io(error)))?;
            if entry.file_name().to_str().is_none() {
                return Err(failed(&name, Problem::Name));
            }
            if metadata.is_dir() {
                folders.push(name + "/");
                continue;
            }
            if metadata.is_symlink() {
                return Err(failed(&name, Problem::Link));
            }
            if !metadata.is_file() {
                return Err(failed(&name, Problem::NotRegular));
            }
            total_bytes += metadata.len();
            if total_bytes > BYTES_MAX || files.len() >= FILES_MAX {
                return Err(failed("", Problem::TooLarge));
            }
            let content =
                fs::read(entry.path()).map_err(|error| failed(&name, Problem::Io(error)))?;
            files.insert(name, content.into());
        }
    }
    Ok((files, hidden))
}

fn list_entries(folder: &Path) -> std::io::Result<Vec<fs::DirEntry>> {
    fs::read_dir(folder)?.collect()
}

fn belongs_to_git_or_tribune(file_name: &str) -> bool {
    file_name.starts_with(".git") || file_name.starts_with(".tribune-")
}
