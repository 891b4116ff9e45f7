//! Reads the files of a folder for a push or a pull. Hidden files, such as `.git`, are left out.
//! Links are refused: one in a repository could point at any file of the machine.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tribune_client::io_text;
use tribune_file_sync::folder::Files;

/// More than a push may have, since spread files lose their comments.
const BYTES_MAX: u64 = 64 << 20;
const FILES_MAX: usize = 100_000;

/// A file or directory that cannot be read as keys.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub(super) struct ReadError {
    path: PathBuf,
    problem: Problem,
}

/// What is wrong with it.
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

/// True if a part of the name begins with a dot, and is a name of a file.
pub(super) fn is_hidden(name: &str) -> bool {
    name.split('/')
        .any(|part| part.starts_with('.') && part != "." && part != "..")
}

/// Also returns the hidden names, except Git's and Tribune's files: nobody expects keys for them.
pub(super) fn read(root: &Path) -> Result<(Files, BTreeSet<String>), ReadError> {
    let mut hidden = BTreeSet::new();
    let mut files = Files::new();
    let mut bytes = 0;
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        let failed = |name: &str, problem| ReadError {
            path: root.join(name),
            problem,
        };
        let entries =
            fs::read_dir(root.join(&folder)).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        for entry in entries.map_err(|error| failed(&folder, Problem::Io(error)))? {
            let name = format!("{folder}{}", entry.file_name().to_string_lossy());
            if is_hidden(&name) {
                let is_own = |tool| name[folder.len()..].starts_with(tool);
                hidden.extend((!is_own(".git") && !is_own(".tribune-")).then(|| name.clone()));
                continue;
            }
            let found = entry
                .metadata()
                .map_err(|error| failed(&name, Problem::Io(error)))?;
            bytes += if found.is_file() { found.len() } else { 0 };
            match found.file_type() {
                _ if entry.file_name().to_str().is_none() => {
                    return Err(failed(&name, Problem::Name));
                }
                kind if kind.is_dir() => folders.push(name + "/"),
                kind if kind.is_symlink() => return Err(failed(&name, Problem::Link)),
                kind if !kind.is_file() => return Err(failed(&name, Problem::NotRegular)),
                _ if bytes > BYTES_MAX || files.len() >= FILES_MAX => {
                    return Err(failed("", Problem::TooLarge));
                }
                _ => {
                    let content = fs::read(entry.path())
                        .map_err(|error| failed(&name, Problem::Io(error)))?;
                    files.insert(name, content.into());
                }
            }
        }
    }
    Ok((files, hidden))
}
