//! Loads the data that an argument refers to: `@file` reads a file, `-` reads standard input, and
//! any other argument is the data itself.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use tribune_client::io_text;

use crate::Failure;
use crate::console::{Console, read_limited};

/// Why the data cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error("Failed to read stdin: {}", io_text(.0))]
    Stdin(io::Error),
    #[error("Failed to read file: {verb} {}: {}", path.display(), io_text(error))]
    File {
        verb: &'static str,
        path: PathBuf,
        error: io::Error,
    },
}

/// Returns the data for the argument `word`: standard input for `-`, the contents of the file for
/// `@file`, and otherwise the argument's own bytes.
pub fn load(console: &mut Console, word: &str) -> Result<Vec<u8>, InputError> {
    if word == "-" {
        return console.read_input().map_err(InputError::Stdin);
    }
    let argument = console.bytes_of(word);
    let Some(path_bytes) = argument.strip_prefix(b"@") else {
        return Ok(argument.to_vec());
    };
    let path = OsStr::from_bytes(path_bytes);
    let failed = |verb, error| InputError::File {
        verb,
        path: path.into(),
        error,
    };
    let mut file = File::open(path).map_err(|error| failed("open", error))?;
    read_limited(&mut file).map_err(|error| failed("read", error))
}

/// Loads an argument's data like `load`, and decodes it as text without a byte-order mark. `what`
/// describes the data in error messages.
pub fn load_text(console: &mut Console, word: &str, what: &str) -> Result<String, Failure> {
    let failed =
        |error: &dyn std::fmt::Display| Failure::text(format!("Error loading {what}: {error}"));
    let bytes = load(console, word).map_err(|error| failed(&error))?;
    let text = tribune_api::text::read(&bytes).map_err(|error| failed(&error))?;
    Ok(text.into_owned())
}

/// Returns the positional argument of a command that accepts at most one.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/kv.txt.
pub fn one_word(words: &[String]) -> Result<Option<&str>, Failure> {
    match words {
        [] => Ok(None),
        [word] => Ok(Some(word)),
        _ => {
            let count = words.len();
            Err(Failure::text(format!(
                "Too many arguments (expected 1, got {count})"
            )))
        }
    }
}
