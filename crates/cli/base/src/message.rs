//! Escapes errors and warnings for printing, because they often quote untrusted text.
//!
//! An agent, which may be Consul or an older Tribune, sends a list of errors as plain text, so
//! [`error_lines`] has to recognise lists by their wording. A caller that has the items of a list
//! as values does not depend on that: it uses [`field_list`].
//!
//! Two forms of list are recognised. A *counted list* has a heading such as `2 errors occurred:`,
//! and one `* item` per line. A *field list* names the fields of a request that failed to decode.

use std::fmt::Display;

use tribune_api::messages::{KEYRING_CHANGED_IN, KEYRING_UNCHANGED, TAKEOVER_FAILED};
use tribune_api::visible;

/// The end of a heading such as `2 errors occurred:`, and the bullet of the first item.
const LIST_START: &str = " occurred:\n\t* ";
const ITEM_START: &str = "\n\t* ";
const FIELD_LIST_HEADING: &str = "decoding failed due to the following error(s):\n\n";
/// The start of an item in an error message that lists the fields that could not be decoded. Each
/// item is on a new line, and begins with the field's name in single quotes.
const FIELD_START: &str = "\n'";
/// The text that the HTTP client puts before the status code and the body of an error response.
const STATUS_START: &str = "Unexpected response code: ";
/// The prefixes that an agent may put before a list of errors.
const LIST_INTRODUCTIONS: [&str; 4] = [
    "Request decoding failed: ",
    "Validation failed: ",
    "error configuring provider: error decoding config: ",
    TAKEOVER_FAILED,
];
/// When a change of the gossip keys fails, the agent's error message lists the errors, and may end
/// with a line that says what was changed. That line starts with one of these texts.
const LIST_CONCLUSIONS: [&str; 2] = [KEYRING_UNCHANGED, KEYRING_CHANGED_IN];

/// Puts an error or a warning on one line, so that quoted text cannot fake a second message.
/// Unlike [`visible::line`], which is meant for values, this drops trailing line breaks.
pub fn escape_message(text: &str) -> String {
    visible::line(text.trim_end_matches('\n')).into_owned()
}

/// Formats the fields that could not be decoded as a heading and one escaped line for each field.
pub fn field_list(fields: impl IntoIterator<Item = impl Display>) -> String {
    let lines: Vec<String> = fields
        .into_iter()
        .map(|field| escape_message(&field.to_string()))
        .collect();
    format!("{FIELD_LIST_HEADING}{}", lines.join("\n"))
}

/// Escapes an error message for printing. Line breaks are escaped too, so the result is normally a
/// single line.
///
/// There are two exceptions, which keep one line per item because scripts expect that: a list of
/// errors under a heading such as `2 errors occurred:`, and a list of fields that could not be
/// decoded. A list that merely appears inside quoted text is escaped like any other text.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/event.txt and
/// transcripts/connect/ca.txt.
pub fn error_lines(error: &str) -> String {
    let error = error.trim_end_matches('\n');
    as_counted_list(error)
        .or_else(|| as_field_list(error))
        .unwrap_or_else(|| escape_message(error))
}

/// Handles an error message that lists several errors under a heading such as `2 errors occurred:`.
/// Escapes the control characters in each item for printing, but keeps one line per item. Returns
/// `None` if the message has another form.
fn as_counted_list(error: &str) -> Option<String> {
    let (head, list) = error.split_once(LIST_START)?;
    let (list, last_line) = split_off_last_line(list);
    let items: Vec<_> = list.split(ITEM_START).map(visible::line).collect();
    // The heading says how many errors follow. If there seem to be more, one of the errors must
    // contain untrusted text that looks like a list item. Do not treat the message as a list then.
    if items.len() > announced_count(head)? {
        return None;
    }
    let escaped_list = items.join(ITEM_START);
    Some(format!("{head}{LIST_START}{escaped_list}{last_line}"))
}

/// Splits off the last line of a list of error messages, if that line is not part of an error: a
/// closing parenthesis, or a summary such as "Nothing was changed." Returns the list, and the last
/// line escaped and preceded by its line break.
fn split_off_last_line(list: &str) -> (&str, String) {
    if let Some((items, line)) = list.rsplit_once('\n') {
        // The client puts a response body in parentheses. If the body ends with a line break, the
        // closing parenthesis is on a line of its own.
        let is_parenthesis = line == ")";
        let is_conclusion = LIST_CONCLUSIONS.iter().any(|start| line.starts_with(start));
        if is_parenthesis || is_conclusion {
            return (items, format!("\n{}", visible::line(line)));
        }
    }
    (list, String::new())
}

/// Handles an error message that lists the fields of a request that could not be decoded. Escapes
/// the control characters in each item for printing, but keeps one line per field. Returns `None`
/// if the message has another form.
fn as_field_list(error: &str) -> Option<String> {
    let (head, list) = error.split_once(FIELD_LIST_HEADING)?;
    let has_other_text_before = !without_introduction(head)?.is_empty();
    if has_other_text_before {
        return None;
    }
    let items: Vec<_> = list.split(FIELD_START).map(visible::line).collect();
    Some(format!(
        "{head}{FIELD_LIST_HEADING}{}",
        items.join(FIELD_START)
    ))
}

/// Parses the count in a list heading such as `2 errors`. Returns `None` if the heading contains
/// any other text, apart from a known prefix.
fn announced_count(head: &str) -> Option<usize> {
    let rest = without_introduction(head)?;
    let count = rest
        .strip_suffix(" errors")
        .or_else(|| rest.strip_suffix(" error"))?;
    count.parse().ok()
}

/// Strips the text that may precede a list of errors: the HTTP client's `Unexpected response code:
/// 500 (`, with any status code, and the agent's prefixes in `LIST_INTRODUCTIONS`.
fn without_introduction(head: &str) -> Option<&str> {
    let mut rest = head;
    if let Some(status) = head.strip_prefix(STATUS_START) {
        rest = status
            .trim_start_matches(|symbol: char| symbol.is_ascii_digit())
            .strip_prefix(" (")?;
    }
    for introduction in LIST_INTRODUCTIONS {
        rest = rest.strip_prefix(introduction).unwrap_or(rest);
    }
    Some(rest)
}
