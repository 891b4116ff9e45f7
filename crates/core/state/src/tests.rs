//! Helpers of the unit tests. Tests that need a whole store are in `tests/store/`, where they use
//! the compiled library. Here, they would compile most of its code a second time.

use proptest::string::{RegexGeneratorStrategy, string_regex};

/// Strings that match a regular expression. A plain `&str` strategy generates the same strings, but
/// compiles the expression again for each of them.
pub(crate) fn strings_like(regex: &str) -> RegexGeneratorStrategy<String> {
    string_regex(regex).unwrap()
}
