//! Output as tables, JSON and files.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};
use tempfile::{NamedTempFile, TempPath};
use tribune_api::json::{Layout, to_json};
use tribune_api::visible;

use super::command::Failure;
use super::console::Console;
use super::flags::{Flag, Parsed};

const COLUMN_GAP: usize = 2;

pub const FORMAT_FLAG: Flag = Flag::text(
    "format",
    "How to show the result: pretty (the default) or json.",
);

/// Whether [`FORMAT_FLAG`] asks for JSON.
pub fn wants_json(flags: &Parsed) -> Result<bool, Failure> {
    match flags.text_or("format", "pretty") {
        "pretty" => Ok(false),
        "json" => Ok(true),
        other => Err(Failure::text(format!("Unknown format: {other}"))),
    }
}

/// Prints a result as JSON or as text.
pub fn show<T: Serialize + ?Sized>(
    console: &mut Console,
    as_json: bool,
    value: &T,
    text: impl FnOnce(&T) -> String,
) {
    if as_json {
        json(console, value)
    } else {
        console.print(&text(value))
    }
}

pub fn json<T: Serialize + ?Sized>(console: &mut Console, value: &T) {
    let text = to_json(value, Layout::Pretty);
    console.print(&visible::json(&String::from_utf8_lossy(&text)));
}

/// JSON with an indentation of its own, and a final newline.
pub fn indented<T: Serialize + ?Sized>(value: &T, indent: &str) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let formatter = PrettyFormatter::with_indent(indent.as_bytes());
    let written = value.serialize(&mut Serializer::with_formatter(&mut bytes, formatter));
    written.map_err(|error| Failure::text(error.to_string()))?;
    Ok(format!(
        "{}\n",
        visible::json(&String::from_utf8_lossy(&bytes))
    ))
}

/// A new file that only its owner can read. It is deleted unless it is kept.
pub fn private_file(path: &Path) -> io::Result<NamedTempFile> {
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    Ok(NamedTempFile::from_parts(
        file,
        TempPath::try_from_path(path)?,
    ))
}

/// Columns as wide as their widest cell. A line end in a cell is escaped.
pub fn table(rows: &[Vec<String>]) -> String {
    columns(rows, COLUMN_GAP)
}

/// The same with so many blanks between the columns. Only the last column has none after it, as in
/// the tables of Consul: a script may count on them.
pub fn columns(rows: &[Vec<String>], gap: usize) -> String {
    let cells = rows
        .iter()
        .map(|row| row.iter().map(|cell| visible::line(cell)).collect());
    let rows: Vec<Vec<_>> = cells.collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count())
            .max()
    };
    let widths: Vec<usize> = (0..columns)
        .map(|column| width(column).unwrap_or(0))
        .collect();
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
            let width = if column + 1 == columns {
                0
            } else {
                width + gap
            };
            line.push_str(&format!("{cell:<width$}"));
        }
        text.push_str(&line);
        text.push('\n');
    }
    text
}

/// `Name:  value` lines with the values in one column.
pub fn block(rows: &[(&str, String)]) -> String {
    let cells = |(name, value): &(&str, String)| vec![format!("{name}:"), value.clone()];
    table(&rows.iter().map(cells).collect::<Vec<_>>())
}

/// Quotes a string as a single shell argument.
pub fn shell_word(word: &str) -> String {
    if word
        .chars()
        .all(|sign| sign.is_alphanumeric() || "/._-".contains(sign))
    {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
