//! Shows how keys or files differ, line by line.

use std::time::Duration;

use similar::TextDiff;
use tribune_api::history::KeyDiff;
use tribune_api::kv::KvPair;
use tribune_cli_base::Console;

use super::requests::count;

/// Before a question, only so many lines of one value are shown, and only of so many values.
pub(super) const SHORT: usize = 40;
/// After this time, the difference of two long texts is no longer the smallest one.
const COMPARE_TIME_MAX: Duration = Duration::from_secs(1);

/// A key or file before and after a change; none if it is absent.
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
        let [before, after] =
            [&diff.before, &diff.after].map(|pair| pair.as_ref().map(Content::of_key));
        Difference {
            name: &diff.key,
            before,
            after,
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

/// Shows all names, and at most `most` lines of each of the first `most` values.
pub(super) fn show(console: &mut Console, all: &[Difference<'_>], most: usize) {
    for (
        number,
        Difference {
            name,
            before,
            after,
        },
    ) in all.iter().enumerate()
    {
        let change = match (before, after) {
            (None, _) => "added",
            (_, None) => "deleted",
            _ => "changed",
        };
        console.line(&format!("{change:<7}  {name}"));
        if number >= most {
            continue;
        }
        let old = before.unwrap_or_default();
        let new = after.unwrap_or_default();
        if old.flags != new.flags && after.is_some() {
            console.line(&format!(
                "    (flags: {} before, {} after)",
                old.flags, new.flags
            ));
        }
        let lines = if old.value == new.value {
            Vec::new()
        } else {
            lines(old.value, new.value)
        };
        lines
            .iter()
            .take(most)
            .for_each(|line| console.line(&format!("    {line}")));
        if lines.len() > most {
            console.line(&format!("    ({} more)", count(lines.len() - most, "line")));
        }
    }
}

fn lines(before: &[u8], after: &[u8]) -> Vec<String> {
    let text = |bytes| {
        str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains('\0'))
    };
    let (Some(old), Some(new)) = (text(before), text(after)) else {
        return vec![format!(
            "(binary: {} bytes before, {} after)",
            before.len(),
            after.len()
        )];
    };
    if [(old, new), (new, old)]
        .iter()
        .any(|(one, other)| one.strip_prefix('\u{feff}') == Some(other))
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
    for group in diff.grouped_ops(2) {
        lines.extend((!lines.is_empty()).then(|| "...".to_owned()));
        for change in group
            .iter()
            .flat_map(|operation| diff.iter_changes(operation))
        {
            lines.push(format!(
                "{} {}",
                change.tag(),
                change.value().trim_end_matches(['\r', '\n'])
            ));
        }
    }
    lines
}
