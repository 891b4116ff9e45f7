//! `kv`, and the commands that build on keys: `session`, `lock`, `sync`, `run` and `watch`.

#![forbid(unsafe_code)]

pub mod applied;
mod datacenters;
pub mod delete;
mod difference;
pub mod export;
pub mod get;
pub mod history;
pub mod import;
pub mod limits;
pub mod lock;
pub mod push;
pub mod put;
mod requests;
pub mod session;
pub mod sync;
mod syntax_checks;
pub mod undo;
pub mod watch;
mod watch_handler;

use tribune_cli_base::{Command, Console, Failure};

pub const COMMAND: Command = Command {
    name: "kv",
    synopsis: "Reads and writes keys",
    help: "
Reads, writes, deletes, exports and imports keys of the key/value store.
Pushes directories of files to the nodes, shows the history, and undoes
changes.

    $ {program} kv put web/port 8080
    $ {program} kv get web/port
    $ {program} kv delete web/port
",
    ..Command::PARENT
};

/// Removes a leading slash. Users often write one, but keys do not start with a slash.
fn without_slash(key: &str) -> &str {
    key.strip_prefix('/').unwrap_or(key)
}

/// Returns the original bytes of a key argument, which may not be UTF-8, without a leading slash.
fn key_bytes<'a>(console: &'a Console, word: &'a str) -> &'a [u8] {
    let bytes = console.bytes_of(word);
    bytes.strip_prefix(b"/").unwrap_or(bytes)
}

/// The prefix of the error for a failed write. Source: Consul's behaviour, as recorded in
/// transcripts/cli/kv.txt.
const FAILED: &str = "Error! Failed writing data";

/// Returns the error for writing a key with a leading slash. Such a key could not be read back,
/// because [`without_slash`] would turn it into another key.
fn leading_slash(key: &str) -> String {
    format!("Invalid key. Key must not begin with a '/': {key}")
}

fn missing_key() -> Failure {
    Failure::text("Error! Missing KEY argument")
}
