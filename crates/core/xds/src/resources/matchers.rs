//! Converts conditions on requests into Envoy's matchers, for both routes and intentions.
//!
//! `message!` builds an Envoy message from the listed fields, with defaults for all others.

use regex_syntax::escape;
use tribune_mesh_model::condition::{NamedCondition, RequestCondition, TextCondition, TextTest};

use crate::messages::{HeaderMatcher, StringMatcher, message, regex};

/// Converts a condition on a string. Returns `None` if the condition accepts any string.
pub(super) fn text(condition: &TextCondition) -> Option<StringMatcher> {
    let ignore_case = condition.ignores_case;
    Some(match &condition.test {
        TextTest::Present => return None,
        TextTest::Exact(exact) => message!(StringMatcher { exact, ignore_case }),
        TextTest::Prefix(prefix) => message!(StringMatcher {
            prefix,
            ignore_case
        }),
        TextTest::Suffix(suffix) => message!(StringMatcher {
            suffix,
            ignore_case
        }),
        TextTest::Contains(contains) => message!(StringMatcher {
            contains,
            ignore_case
        }),
        TextTest::Regex(pattern) => regex(pattern.clone()),
    })
}

/// Converts the conditions on headers and on the method, which Envoy matches as the `:method`
/// header.
pub(super) fn headers(condition: &RequestCondition) -> Vec<HeaderMatcher> {
    let methods_pattern = condition
        .methods
        .iter()
        .map(|method| escape(method))
        .collect::<Vec<_>>()
        .join("|");
    let mut matchers: Vec<HeaderMatcher> = condition.headers.iter().map(header).collect();
    if !methods_pattern.is_empty() {
        matchers.push(message!(HeaderMatcher {
            name: ":method",
            string_match: regex(methods_pattern)
        }));
    }
    matchers
}

/// Converts the condition on one header. Envoy knows the `host` header as `:authority`.
fn header(condition: &NamedCondition) -> HeaderMatcher {
    let NamedCondition { name, value } = condition;
    let string_match = text(value);
    let accepts_any_value = string_match.is_none();
    message!(HeaderMatcher {
        name: if name == "host" { ":authority" } else { name },
        present_match: accepts_any_value,
        string_match,
        invert_match: value.is_inverted,
    })
}
