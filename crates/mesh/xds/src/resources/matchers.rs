//! The conditions on requests that routes and intentions have in common.

use regex_syntax::escape;
use serde_json::Value;
use tribune_mesh::Fields;

use crate::messages::{HeaderMatcher, StringMatcher, message, regex};

/// Reads the fields `Exact`, `Prefix` and so on, whose names may begin with `start`. None if any
/// text matches.
pub(super) fn text(fields: &Value, start: &str) -> Option<StringMatcher> {
    let names = ["Regex", "Exact", "Prefix", "Suffix", "Contains"];
    let all = names.map(|name| (name, fields.text(&format!("{start}{name}"))));
    let ignore_case = fields.has("IgnoreCase");
    Some(match all.into_iter().find(|(_, text)| !text.is_empty())? {
        ("Exact", exact) => message!(StringMatcher { exact, ignore_case }),
        ("Prefix", prefix) => message!(StringMatcher { prefix, ignore_case }),
        ("Suffix", suffix) => message!(StringMatcher { suffix, ignore_case }),
        ("Contains", contains) => message!(StringMatcher { contains, ignore_case }),
        (_, pattern) => regex(pattern.to_owned()),
    })
}

/// The conditions on the method and the headers in the field `HTTP`.
pub(super) fn headers(http: &Value) -> Vec<HeaderMatcher> {
    let header = |fields: &Value| {
        let (name, string_match) = (fields.text("Name").to_lowercase(), text(fields, ""));
        message!(HeaderMatcher {
            name: if name == "host" { ":authority" } else { &name },
            present_match: string_match.is_none(),
            string_match,
            invert_match: fields.has("Invert"),
        })
    };
    let methods = Vec::from_iter(http.texts("Methods").into_iter().map(escape)).join("|");
    let method = http
        .has("Methods")
        .then(|| message!(HeaderMatcher { name: ":method", string_match: regex(methods) }));
    http.list("Header").iter().map(header).chain(method).collect()
}
