//! The working directory of a migration, which holds its journals (saved progress), its snapshot,
//! and the configuration files that it generates for servers.
//!
//! Invariants: one command at a time uses it, only its owner can read it, and after a crash each
//! file has either its old content or its new one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_cli_base::{Failure, Flag, Parsed, failed};
use tribune_disk::{DirLock, LockError, private_file};

pub(crate) const FLAG: Flag = Flag::text(
    "dir",
    "Directory for the generated files, the journal and the snapshot; tribune-migration by \
     default.",
);

/// The configuration file that `migrate back` writes for Consul's servers. Its name sorts last,
/// because Consul reads the files of a directory by name, and later files override earlier ones.
pub(crate) const EXTRA_FILE: &str = "zz-back.json";

pub(crate) struct Directory {
    path: PathBuf,
    _lock: DirLock,
}

impl Directory {
    /// Opens the directory that `-dir` names, and locks it against other `migrate` commands.
    pub fn open(flags: &Parsed) -> Result<Directory, Failure> {
        let path = Path::new(flags.given("dir").unwrap_or("tribune-migration"));
        let path_text = path.display();
        let lock = DirLock::acquire(path).map_err(|error| match error {
            LockError::Held { pid, .. } => {
                let process = pid
                    .map(|pid| format!(" (process {pid})"))
                    .unwrap_or_default();
                Failure::text(format!(
                    "Another migrate command{process} is using {path_text}. Wait until it ends"
                ))
            }
            LockError::Io { source, .. } => {
                Failure::text(format!("Cannot use {path_text}: {source}"))
            }
        })?;
        Ok(Directory {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns the content of the file `name`, or `None` if the file does not exist.
    pub fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        let path = self.path(name);
        private_file::read_up_to(&path, tribune_state::backup::RESTORE_BYTES_MAX)
            .map_err(failed(format!("Cannot read {}", path.display())))
    }

    pub fn write(&self, name: &str, content: &[u8]) -> Result<(), Failure> {
        let context = format!("Cannot save {name}");
        private_file::write(&self.path(name), content).map_err(failed(context))
    }

    /// Deletes the file `name`, if it exists.
    pub fn remove(&self, name: &str) -> Result<(), Failure> {
        match std::fs::remove_file(self.path(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(Failure::text(format!(
                "Cannot delete {}: {error}",
                self.path(name).display()
            ))),
            _ => Ok(()),
        }
    }

    /// Parses the JSON file `name`. Returns `None` if the file does not exist.
    pub fn load<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        let Some(bytes) = self.read(name)? else {
            return Ok(None);
        };
        let damaged = format!(
            "{} is damaged. Delete it and try again",
            self.path(name).display()
        );
        serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(failed(damaged))
    }

    /// Saves `journal` as JSON in the file `name`.
    pub fn store(&self, name: &str, journal: &impl Serialize) -> Result<(), Failure> {
        let json = tribune_cli_base::output::indented(journal, "  ")?;
        self.write(name, json.as_bytes())
    }
}
