//! Helpers for the errors of file operations.

use std::io;
use std::path::Path;

/// Returns a function that adds `path` to an error's message.
pub(super) fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Treats the absence of a file as success, as when it is to be deleted.
pub(super) fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
