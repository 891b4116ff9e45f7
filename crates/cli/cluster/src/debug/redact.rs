//! Removes what may be secret from an archive that people pass on. The agent has hidden its keys
//! and tokens already, but not what users write into URLs, arguments and the output of programs.

use std::sync::LazyLock;

use regex_lite::Regex;
use serde_json::Value;

/// The only texts that stay in the definitions of services, checks and watches.
const SHOWN: [&str; 9] = [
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

/// The answer of `agent/self`.
pub(super) fn agent(answer: &[u8]) -> serde_json::Result<String> {
    let mut agent: Value = serde_json::from_slice(answer)?;
    for name in ["Services", "Checks", "Watches"] {
        agent
            .pointer_mut(&format!("/DebugConfig/{name}"))
            .into_iter()
            .for_each(hide_texts);
    }
    Ok(with_hosts_only(&serde_json::to_string_pretty(&agent)?))
}

/// The answer of `agent/load-balancers/routes`, which has no passwords. Its conditions show the
/// values of headers and parameters whose names do not look secret. The end of a pattern cannot be
/// recognized, so the rest of its condition is cut too.
pub fn routes(answer: &[u8]) -> String {
    static VALUE: LazyLock<Result<Regex, regex_lite::Error>> = LazyLock::new(|| {
        // The value is escaped twice: in the condition, and in JSON.
        let exact = r#"is \\"(?:\\\\(?:\\.|[^"\\])|\\[^"\\]|[^"\\])*\\""#;
        let pattern = r#"matches (?:\\.|[^"\\])*"#;
        Regex::new(&format!(
            r#"((?:header|parameter) (?:\\.|[^"\\])*?) (?:{exact}|{pattern})"#
        ))
    });
    let text = String::from_utf8_lossy(answer);
    let hidden = VALUE
        .as_ref()
        .map(|value| value.replace_all(&text, "$1 has a hidden value"));
    with_hosts_only(&hidden.unwrap_or_default())
}

pub(super) fn log(lines: &str) -> String {
    let hide = |line: &str| match line.split_once(" output=") {
        Some((start, _)) => format!("{start} output=hidden\n"),
        None => format!("{line}\n"),
    };
    with_hosts_only(&lines.lines().map(hide).collect::<String>())
}

fn hide_texts(value: &mut Value) {
    match value {
        Value::String(text) if !text.is_empty() => *value = "hidden".into(),
        Value::Array(items) => items.iter_mut().for_each(hide_texts),
        Value::Object(fields) => {
            let others = fields
                .iter_mut()
                .filter(|(name, _)| !SHOWN.contains(&name.as_str()));
            others.for_each(|(_, value)| hide_texts(value));
        }
        _ => {}
    }
}

/// Cuts user, path and query from each URL.
fn with_hosts_only(text: &str) -> String {
    static URL: LazyLock<Result<Regex, regex_lite::Error>> =
        LazyLock::new(|| Regex::new(r#"(?i)(https?://)(?:[^\s"/]*@)?([^\s"\\/?#]*)[^\s"\\]*"#));
    URL.as_ref()
        .map(|url| url.replace_all(text, "$1$2").into_owned())
        .unwrap_or_default()
}
