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

pub const FORMAT_FLAG: Flag =
    Flag::text("format", "The output format: pretty (the default) or json.");

/// Whether [`FORMAT_FLAG`] asks for JSON.
pub fn wants_json(flags: &Parsed) -> Result<bool, Failure> {
    match flags.text_or("format", "pretty") {
        "pretty" => Ok(false),
        "json" => Ok(true),
        other => Err(Failure::text(format!("Unknown format: {other}"))),
    }
}

/// Prints a result as JSON, or as the text that `to_text` makes of it.
pub fn show<T: Serialize + ?Sized>(
    console: &mut Console,
    as_json: bool,
    value: &T,
    to_text: impl FnOnce(&T) -> String,
) {
    if as_json {
        json(console, value)
    } else {
        console.print(&to_text(value))
    }
}

/// Prints `value` as indented JSON.
pub fn json<T: Serialize + ?Sized>(console: &mut Console, value: &T) {
    let text = to_json(value, Layout::Pretty);
    console.print(&visible::json(&String::from_utf8_lossy(&text)));
}

/// Serialises `value` as JSON with the given indentation and a final newline.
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

/// Creates a file that only its owner can read. The file is deleted when the result is dropped,
/// unless the caller persists it.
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

/// Formats rows as a table whose columns are as wide as their widest cell. Line breaks in a cell
/// are escaped.
pub fn table(rows: &[Vec<String>]) -> String {
    columns(rows, COLUMN_GAP)
}

/// Formats rows as a table with `gap` spaces between the columns. Every column but the last is
/// padded, as in Consul's tables, because scripts may rely on that.
pub fn columns(rows: &[Vec<String>], gap: usize) -> String {
    let escaped_rows = rows
        .iter()
        .map(|row| row.iter().map(|cell| visible::line(cell)).collect());
    let rows: Vec<Vec<_>> = escaped_rows.collect();
    let column_count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let mut widths = vec![0; column_count];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }

    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
            let is_last_column = column + 1 == column_count;
            let padded_width = if is_last_column { 0 } else { width + gap };
            line.push_str(&format!("{cell:<padded_width$}"));
        }
        text.push_str(&line);
        text.push('\n');
    }
    text
}

/// Formats rows as `Name:  value` lines, with the values aligned in one column.
pub fn block(rows: &[(&str, String)]) -> String {
    let cells = |(name, value): &(&str, String)| vec![format!("{name}:"), value.clone()];
    table(&rows.iter().map(cells).collect::<Vec<_>>())
}

/// Quotes a string as a single shell argument.
pub fn shell_word(word: &str) -> String {
    let needs_no_quotes = word
        .chars()
        .all(|symbol| symbol.is_alphanumeric() || "/._-".contains(symbol));
    if needs_no_quotes && !word.is_empty() {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
