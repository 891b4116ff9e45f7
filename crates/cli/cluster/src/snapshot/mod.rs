//! `snapshot`: backups of the whole state.
//!
//! Source: transcripts/cli/snapshot.txt.

pub mod diff;
mod download;
pub mod inspect;
mod origin;
mod preview;
pub mod restore;
pub mod save;
mod token_changes;

use std::fs::File;
use std::io::{self, Read};

use tribune_archive::{Contents, Row};
use tribune_cli_base::input::one_word;
use tribune_cli_base::{Command, Failure, Parsed};
use tribune_client::io_text;

pub const COMMAND: Command = Command {
    name: "snapshot",
    synopsis: "Saves, checks and restores backups",
    help: "
Saves the keys, sessions, nodes, services and checks of the cluster to a file,
and restores them. It also reads and writes the snapshots of Consul.

    $ {program} snapshot save backup.snap
    $ {program} snapshot diff backup.snap
    $ {program} snapshot restore backup.snap
",
    ..Command::PARENT
};

/// Returns the FILE argument of a command.
fn path(flags: &Parsed) -> Result<&str, Failure> {
    let path = one_word(&flags.words)?.filter(|path| !path.is_empty());
    path.ok_or_else(|| Failure::text("Missing FILE argument"))
}

/// Opens the file that the FILE argument names. Fails if it is a directory.
fn open(flags: &Parsed) -> Result<File, Failure> {
    let path = path(flags)?;
    let file = File::open(path).and_then(|file| {
        if file.metadata()?.is_dir() {
            Err(io::ErrorKind::IsADirectory.into())
        } else {
            Ok(file)
        }
    });
    file.map_err(failed(&format!("Error opening snapshot file: open {path}")))
}

/// Reads a snapshot, and calls `visit` for each of its rows.
fn read(mut archive: impl Read, mut visit: impl FnMut(Row)) -> Result<Contents, Failure> {
    let mut infallible_visit = |row| {
        visit(row);
        Ok(())
    };
    tribune_archive::read(&mut archive, &mut infallible_visit)
        .map_err(failed("Error reading snapshot"))
}

/// Returns the value of `-prefix` without a leading slash, because stored keys have none.
fn prefix(flags: &Parsed) -> Option<&str> {
    flags
        .text("prefix")
        .map(|text| text.strip_prefix('/').unwrap_or(text))
}

/// Returns true if `row` is a key that starts with `prefix`. Without a prefix, every row is
/// selected.
fn is_selected(row: &Row, prefix: Option<&str>) -> bool {
    let Some(prefix) = prefix else { return true };
    matches!(row, Row::Key(row) if row.key().starts_with(prefix.as_bytes()))
}

/// Returns a function that turns an I/O error into a failure with the message `what: error`.
fn failed(what: &str) -> impl Fn(io::Error) -> Failure {
    move |error| {
        let why = if error.raw_os_error().is_some() {
            io_text(&error)
        } else {
            error.to_string()
        };
        Failure::text(format!("{what}: {why}"))
    }
}

/// Formats a size as Consul does, such as `512B` or `1.5KB`.
fn size(bytes: u64) -> String {
    const KB: u64 = 1024;
    let units = [(KB * KB * KB, "GB"), (KB * KB, "MB"), (KB, "KB")];
    let largest_fitting = units
        .into_iter()
        .find(|(unit_bytes, _)| bytes >= *unit_bytes);
    let Some((unit_bytes, unit)) = largest_fitting else {
        return format!("{bytes}B");
    };
    // Adding half a unit before the division rounds to the nearest tenth.
    let tenths = (bytes * 10 + unit_bytes / 2) / unit_bytes;
    format!("{}.{}{unit}", tenths / 10, tenths % 10).replace(".0", "")
}
