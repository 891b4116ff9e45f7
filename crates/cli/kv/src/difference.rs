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

/// A name with its value before and after; none if it is absent.
pub(super) type Difference<'a> = (&'a str, Option<&'a [u8]>, Option<&'a [u8]>);

pub(super) fn of_keys(keys: &[KeyDiff]) -> Vec<Difference<'_>> {
    fn value(pair: &Option<KvPair>) -> Option<&[u8]> {
        pair.as_ref().map(|pair| &*pair.value.0)
    }
    keys.iter().map(|diff| (diff.key.as_str(), value(&diff.before), value(&diff.after))).collect()
}

/// Shows all names, and at most `most` lines of each of the first `most` values.
pub(super) fn show(console: &mut Console, all: &[Difference<'_>], most: usize) {
    for (number, (name, before, after)) in all.iter().enumerate() {
        let change = match (before, after) {
            (None, _) => "added",
            (_, None) => "deleted",
            _ => "changed",
        };
        console.line(&format!("{change:<7}  {name}"));
        if number >= most {
            continue;
        }
        let lines = lines(before.unwrap_or_default(), after.unwrap_or_default());
        lines.iter().take(most).for_each(|line| console.line(&format!("    {line}")));
        if lines.len() > most {
            console.line(&format!("    ({} more)", count(lines.len() - most, "line")));
        }
    }
}

fn lines(before: &[u8], after: &[u8]) -> Vec<String> {
    let text = |bytes| str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let (Some(old), Some(new)) = (text(before), text(after)) else {
        return vec![format!("(binary: {} bytes before, {} after)", before.len(), after.len())];
    };
    if [(old, new), (new, old)]
        .iter()
        .any(|(one, other)| one.strip_prefix('\u{feff}') == Some(other))
    {
        return vec!["(only the byte-order mark differs)".to_owned()];
    }
    if old != new && old.lines().eq(new.lines()) && !old.is_empty() && !new.is_empty() {
        return vec!["(only the line endings differ)".to_owned()];
    }
    let diff = TextDiff::configure().timeout(COMPARE_TIME_MAX).diff_lines(old, new);
    let mut lines = Vec::new();
    for group in diff.grouped_ops(2) {
        lines.extend((!lines.is_empty()).then(|| "...".to_owned()));
        for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
            lines.push(format!(
                "{} {}",
                change.tag(),
                change.value().trim_end_matches(['\r', '\n'])
            ));
        }
    }
    lines
}
