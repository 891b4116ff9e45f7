//! Removes possible secrets from a debug archive, which people share with others. The agent has
//! already hidden its own keys and tokens, but not the secrets that users put into URLs, arguments
//! and the output of programs.

use std::sync::LazyLock;

use regex_lite::Regex;
use serde_json::Value;

/// The fields of service, check and watch definitions whose strings are not hidden.
const VISIBLE_FIELDS: [&str; 9] = [
    "ID",
    "Name",
    "ServiceID",
    "Kind",
    "Interval",
    "Timeout",
    "TTL",
    "Status",
    "type",
];

/// Redacts the response of `/v1/agent/self`.
pub(super) fn agent(answer: &[u8]) -> serde_json::Result<String> {
    let mut agent: Value = serde_json::from_slice(answer)?;
    for name in ["Services", "Checks", "Watches"] {
        if let Some(definitions) = agent.pointer_mut(&format!("/DebugConfig/{name}")) {
            hide_strings(definitions);
        }
    }
    Ok(with_hosts_only(&serde_json::to_string_pretty(&agent)?))
}

/// Redacts the response of `/v1/agent/load-balancers/routes`. A route may match on the value of a
/// header or query parameter, and that value may be a secret. The agent hides it only if the name
/// looks secret, so this function hides all such values.
///
/// In a condition such as `header X matches PATTERN`, the pattern has no closing delimiter. So
/// everything from the pattern to the end of the JSON string is removed.
pub fn routes(answer: &[u8]) -> String {
    static CONDITION: LazyLock<Result<Regex, regex_lite::Error>> = LazyLock::new(condition_regex);
    let text = String::from_utf8_lossy(answer);
    let hidden = CONDITION
        .as_ref()
        .map(|condition| condition.replace_all(&text, "$1 has a hidden value"));
    // If the expression does not compile, return nothing rather than unredacted text.
    with_hosts_only(&hidden.unwrap_or_default())
}

/// Builds the expression that finds a condition such as `header NAME is "VALUE"` or `parameter NAME
/// matches PATTERN` inside a JSON string. Group 1 is the part up to and including the name.
fn condition_regex() -> Result<Regex, regex_lite::Error> {
    // One character of a JSON string: an escape, or anything but a quote or a backslash.
    const JSON_CHAR: &str = r#"(?:\\.|[^"\\])"#;
    // The text to redact is a condition such as `header NAME is "VALUE"`, inside a JSON string.
    // This matches a quote in it, which JSON writes as the two characters `\"`.
    const JSON_QUOTE: &str = r#"\\""#;
    // A backslash in a condition, which JSON writes as the two characters `\\`.
    const JSON_BACKSLASH: &str = r"\\\\";
    // Matches one character of the text to redact that is neither a quote nor a backslash. JSON
    // writes it as an escape such as `\n`, or unescaped.
    const PLAIN_CHAR: &str = r#"\\[^"\\]|[^"\\]"#;

    let subject = format!("(?:header|parameter) {JSON_CHAR}*?");
    // This pattern matches the part `is "VALUE"` of a condition. A quote within the value is
    // escaped twice: once in the condition, and again by JSON. For example, the value `a"b` appears
    // in the JSON string as `is \"a\\\"b\"`.
    let exact = format!("is {JSON_QUOTE}(?:{JSON_BACKSLASH}{JSON_CHAR}|{PLAIN_CHAR})*{JSON_QUOTE}");
    let pattern = format!("matches {JSON_CHAR}*");
    Regex::new(&format!("({subject}) (?:{exact}|{pattern})"))
}

/// Redacts log lines. The field `output`, which quotes a program, is hidden to the end of its line.
pub(super) fn log(lines: &str) -> String {
    let hide = |line: &str| match line.split_once(" output=") {
        Some((start, _)) => format!("{start} output=hidden\n"),
        None => format!("{line}\n"),
    };
    with_hosts_only(&lines.lines().map(hide).collect::<String>())
}

/// Replaces every non-empty string in `value`, except those in `VISIBLE_FIELDS`.
fn hide_strings(value: &mut Value) {
    match value {
        Value::String(text) if !text.is_empty() => *value = "hidden".into(),
        Value::Array(items) => items.iter_mut().for_each(hide_strings),
        Value::Object(fields) => {
            for (name, field) in fields {
                if !VISIBLE_FIELDS.contains(&name.as_str()) {
                    hide_strings(field);
                }
            }
        }
        _ => {}
    }
}

/// Removes the credentials, the path and the query from each URL in `text`.
fn with_hosts_only(text: &str) -> String {
    // Group 1 is the scheme, and group 2 the host with its port. Between them may be `user:pass@`.
    static URL: LazyLock<Result<Regex, regex_lite::Error>> =
        LazyLock::new(|| Regex::new(r#"(?i)(https?://)(?:[^\s"/]*@)?([^\s"\\/?#]*)[^\s"\\]*"#));
    // If the expression does not compile, return nothing rather than unredacted text.
    URL.as_ref()
        .map(|url| url.replace_all(text, "$1$2").into_owned())
        .unwrap_or_default()
}
