//! The form of errors and warnings, which often quote text from users.

use tribune_api::visible;

const LIST_START: &str = " occurred:\n\t* ";
const ITEM_START: &str = "\n\t* ";
const MISTAKES_START: &str = "decoding failed due to the following error(s):\n\n";
/// Each mistake begins with the name of its field, in quotes.
const MISTAKE_START: &str = "\n'";
const STATUS_START: &str = "Unexpected response code: ";
/// The words that an agent puts before a list of errors.
const LIST_INTRODUCTIONS: [&str; 3] = [
    "Request decoding failed: ",
    "Validation failed: ",
    "error configuring provider: error decoding config: ",
];

/// Puts an error or a warning on one line, so that text quoted in it cannot forge another.
/// Unlike [`visible::line`], which is for values, it drops the line breaks at the end.
pub fn escape_message(text: &str) -> String {
    visible::line(text.trim_end_matches('\n')).into_owned()
}

/// Escapes the text of an error. If the error is itself a list in one of Consul's two forms, each
/// item keeps its line, because scripts see that form. A list that the error only quotes does not.
///
/// Source: transcripts/cli/event.txt and transcripts/connect/ca.txt.
pub fn error_lines(error: &str) -> String {
    let error = error.trim_end_matches('\n');
    as_error_list(error).or_else(|| as_mistake_list(error)).unwrap_or_else(|| escape_message(error))
}

/// Escapes a list that begins with a count, such as `2 errors occurred:`.
fn as_error_list(error: &str) -> Option<String> {
    let (head, list) = error.split_once(LIST_START)?;
    // The body of a response stands in brackets, and may end with a line break.
    let (list, end) = list.strip_suffix("\n)").map_or((list, ""), |list| (list, "\n)"));
    let items: Vec<_> = list.split(ITEM_START).map(visible::line).collect();
    if items.len() > announced_count(head)? {
        return None;
    }
    Some(format!("{head}{LIST_START}{}{end}", items.join(ITEM_START)))
}

/// Escapes a list of the fields that could not be decoded.
fn as_mistake_list(error: &str) -> Option<String> {
    let (head, list) = error.split_once(MISTAKES_START)?;
    if !without_introduction(head)?.is_empty() {
        return None;
    }
    let items: Vec<_> = list.split(MISTAKE_START).map(visible::line).collect();
    Some(format!("{head}{MISTAKES_START}{}", items.join(MISTAKE_START)))
}

/// The number in a head such as `2 errors`. Returns `None` if the head contains any other text.
fn announced_count(head: &str) -> Option<usize> {
    let rest = without_introduction(head)?;
    let count = rest.strip_suffix(" errors").or_else(|| rest.strip_suffix(" error"))?;
    count.parse().ok()
}

/// Removes the words that the client and the agent put before a list.
fn without_introduction(head: &str) -> Option<&str> {
    let mut rest = head;
    if let Some(status) = head.strip_prefix(STATUS_START) {
        rest =
            status.trim_start_matches(|symbol: char| symbol.is_ascii_digit()).strip_prefix(" (")?;
    }
    for introduction in LIST_INTRODUCTIONS {
        rest = rest.strip_prefix(introduction).unwrap_or(rest);
    }
    Some(rest)
}
