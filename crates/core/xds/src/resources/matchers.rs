//! The conditions on requests that routes and intentions have in common.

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
    let header = |NamedCondition { name, value }: &NamedCondition| {
        let string_match = text(value);
        message!(HeaderMatcher {
            name: if name == "host" { ":authority" } else { name },
            present_match: string_match.is_none(),
            string_match,
            invert_match: value.is_inverted,
        })
    };
    let methods = condition
        .methods
        .iter()
        .map(|method| escape(method))
        .collect::<Vec<_>>()
        .join("|");
    let mut matchers: Vec<HeaderMatcher> = condition.headers.iter().map(header).collect();
    if !methods.is_empty() {
        matchers.push(message!(HeaderMatcher {
            name: ":method",
            string_match: regex(methods)
        }));
    }
    matchers
}
