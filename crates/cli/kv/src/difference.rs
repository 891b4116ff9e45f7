//! Shows how keys or files differ, line by line.

use std::time::Duration;

use similar::TextDiff;
use tribune_api::history::KeyDiff;
use tribune_api::kv::KvPair;
use tribune_cli_base::Console;

use super::requests::count;

/// The preview before a confirmation shows at most this many values, and this many lines of each.
pub(super) const PREVIEW_MAX: usize = 40;
/// Limits the search for the smallest diff of two long texts. After this time, a larger diff is
/// accepted.
const COMPARE_TIME_MAX: Duration = Duration::from_secs(1);
/// How many unchanged lines are shown before and after a change.
const CONTEXT_LINES: usize = 2;
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A key or file before and after a change. A side is `None` if the key or file does not exist
/// then.
pub(super) struct Difference<'a> {
    pub name: &'a str,
    pub before: Option<Content<'a>>,
    pub after: Option<Content<'a>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Content<'a> {
    pub value: &'a [u8],
    pub flags: u64,
}

impl<'a> Content<'a> {
    pub fn of_key(pair: &'a KvPair) -> Content<'a> {
        Content {
            value: &pair.value.0,
            flags: pair.flags,
        }
    }

    pub fn of_file(value: &'a [u8]) -> Content<'a> {
        Content { value, flags: 0 }
    }
}

impl<'a> Difference<'a> {
    pub fn of_key(diff: &'a KeyDiff) -> Difference<'a> {
        Difference {
            name: &diff.key,
            before: diff.before.as_ref().map(Content::of_key),
            after: diff.after.as_ref().map(Content::of_key),
        }
    }

    pub fn reversed(self) -> Difference<'a> {
        Difference {
            name: self.name,
            before: self.after,
            after: self.before,
        }
    }
}

/// Prints the name of every difference. For the first `limit` differences, it also prints up to
/// `limit` lines of the diff.
pub(super) fn show(console: &mut Console, differences: &[Difference<'_>], limit: usize) {
    for (position, difference) in differences.iter().enumerate() {
        let change = match (difference.before, difference.after) {
            (None, _) => "added",
            (_, None) => "deleted",
            _ => "changed",
        };
        console.line(&format!("{change:<7}  {}", difference.name));
        if position < limit {
            show_details(console, difference, limit);
        }
    }
}

/// Prints a change of the flags, and up to `lines_max` lines of the diff of the value.
fn show_details(console: &mut Console, difference: &Difference<'_>, lines_max: usize) {
    let old = difference.before.unwrap_or_default();
    let new = difference.after.unwrap_or_default();
    let is_deleted = difference.after.is_none();
    if old.flags != new.flags && !is_deleted {
        console.line(&format!(
            "    (flags: {} before, {} after)",
            old.flags, new.flags
        ));
    }
    if old.value == new.value {
        return;
    }
    let lines = diff_lines(old.value, new.value);
    for line in lines.iter().take(lines_max) {
        console.line(&format!("    {line}"));
    }
    if lines.len() > lines_max {
        let omitted = count(lines.len() - lines_max, "line");
        console.line(&format!("    ({omitted} more)"));
    }
}

/// Returns `bytes` as text, or `None` if they are binary data.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let text = str::from_utf8(bytes).ok()?;
    (!text.contains('\0')).then_some(text)
}

/// Returns the lines of a unified diff, or a single remark if such a diff would not be readable.
fn diff_lines(before: &[u8], after: &[u8]) -> Vec<String> {
    let (Some(old), Some(new)) = (as_text(before), as_text(after)) else {
        return vec![format!(
            "(binary: {} bytes before, {} after)",
            before.len(),
            after.len()
        )];
    };
    if old.strip_prefix(BYTE_ORDER_MARK) == Some(new)
        || new.strip_prefix(BYTE_ORDER_MARK) == Some(old)
    {
        return vec!["(only the byte-order mark differs)".to_owned()];
    }
    if old.lines().eq(new.lines()) && !old.is_empty() && !new.is_empty() {
        return vec!["(only the line endings differ)".to_owned()];
    }
    let diff = TextDiff::configure()
        .timeout(COMPARE_TIME_MAX)
        .diff_lines(old, new);
    let mut lines = Vec::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        if !lines.is_empty() {
            lines.push("...".to_owned());
        }
        for operation in &group {
            for change in diff.iter_changes(operation) {
                let line = change.value().trim_end_matches(['\r', '\n']);
                lines.push(format!("{} {line}", change.tag()));
            }
        }
    }
    lines
}
