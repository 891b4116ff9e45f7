//! Makes untrusted text safe to print.
//!
//! Text from outside can contain control characters that overwrite a line on a terminal or forge
//! one in a log. This module shows them as escapes, and also the characters that change the
//! direction of text. All others stay as they are.

use std::borrow::Cow;
use std::ops::RangeInclusive;

/// Escapes a string that must stay on one line: a name, a cell of a table, a log line.
pub fn line(text: &str) -> Cow<'_, str> {
    // Some programs also end a line at the line and paragraph separators of Unicode.
    escaped(text, |symbol| {
        needs_escape(symbol) || matches!(symbol, '\u{2028}' | '\u{2029}')
    })
}

/// Escapes text that may span several lines. Line breaks and tabs are kept.
pub fn text(text: &str) -> Cow<'_, str> {
    if !text.contains('\r') {
        return escaped(text, needs_escape_in_text);
    }
    // A carriage return alone would overwrite the line; before a line feed it is harmless.
    let lines: Vec<_> = text
        .split("\r\n")
        .map(|part| escaped(part, needs_escape_in_text))
        .collect();
    Cow::Owned(lines.join("\r\n"))
}

fn needs_escape_in_text(symbol: char) -> bool {
    needs_escape(symbol) && !matches!(symbol, '\n' | '\t')
}

/// Escapes bytes as text that may span several lines. Invalid UTF-8 is shown as in `\xff`.
pub fn bytes(bytes: &[u8]) -> String {
    let mut output = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        output.push_str(&text(chunk.valid()));
        output.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    output
}

/// Makes a JSON document safe to print on a terminal. Control characters (except newlines and tabs)
/// and characters that change the text direction become `\u` escapes. The result is still valid
/// JSON, because these characters occur only within strings.
pub fn json(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape_in_text) {
        return Cow::Borrowed(text);
    }
    let mut output = String::with_capacity(text.len());
    for symbol in text.chars() {
        if needs_escape_in_text(symbol) {
            output.push_str(&format!("\\u{:04x}", u32::from(symbol)))
        } else {
            output.push(symbol)
        }
    }
    Cow::Owned(output)
}

/// Replaces each character that `should_escape` selects with its Rust escape, such as `\u{1b}`.
fn escaped(text: &str, should_escape: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(should_escape) {
        return Cow::Borrowed(text);
    }
    let mut output = String::with_capacity(text.len());
    for symbol in text.chars() {
        if should_escape(symbol) {
            output.extend(symbol.escape_default())
        } else {
            output.push(symbol)
        }
    }
    Cow::Owned(output)
}

/// True for control characters, and for characters that change the direction of the text.
fn needs_escape(symbol: char) -> bool {
    symbol.is_control()
        || DIRECTION_CONTROLS
            .iter()
            .any(|range| range.contains(&symbol))
}

/// The characters that change the direction of text.
///
/// Source: Unicode Standard Annex #9, "Directional Formatting Characters".
const DIRECTION_CONTROLS: [RangeInclusive<char>; 3] = [
    '\u{200e}'..='\u{200f}',
    '\u{202a}'..='\u{202e}',
    '\u{2066}'..='\u{2069}',
];
