//! Data from the command line: a word itself, `@file`, or `-` for standard input.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;

use tribune_client::io_text;

use crate::Failure;
use crate::console::{Console, read_limited};

/// The bytes that `word` stands for. The error is a text without a prefix.
pub fn load(console: &mut Console, word: &str) -> Result<Vec<u8>, String> {
    if word == "-" {
        let read = console.read_input();
        return read.map_err(|error| format!("Failed to read stdin: {}", io_text(&error)));
    }
    let Some(path) = console.bytes_of(word).strip_prefix(b"@").map(OsStr::from_bytes) else {
        return Ok(console.bytes_of(word).to_vec());
    };
    let failed = |verb: &str, error: &std::io::Error| {
        format!("Failed to read file: {verb} {}: {}", path.display(), io_text(error))
    };
    let mut file = File::open(path).map_err(|error| failed("open", &error))?;
    read_limited(&mut file).map_err(|error| failed("read", &error))
}

/// The same as text, without a byte-order mark. `what` names it in an error.
pub fn load_text(console: &mut Console, word: &str, what: &str) -> Result<String, super::Failure> {
    let text = load(console, word).and_then(|bytes| {
        tribune_api::text::read(&bytes).map(|text| text.to_string()).map_err(|why| why.to_string())
    });
    text.map_err(|why| super::Failure::text(format!("Error loading {what}: {why}")))
}

/// The only word of a command that takes one at most.
///
/// Source: transcripts/cli/kv.txt.
pub fn one_word(words: &[String]) -> Result<Option<&str>, Failure> {
    match words {
        [] => Ok(None),
        [word] => Ok(Some(word)),
        _ => {
            let count = words.len();
            Err(Failure::text(format!("Too many arguments (expected 1, got {count})")))
        }
    }
}
