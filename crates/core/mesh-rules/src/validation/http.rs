//! Validates the HTTP conditions of routes and intentions, and the changes that are made to
//! headers.

use std::collections::BTreeSet;

use tribune_mesh_model::codec::Field;
use tribune_mesh_model::condition::RequestCondition;
use tribune_mesh_model::entry::{HeaderEdits, HttpMatch, HttpPermission};
use tribune_state::filter::FilterError;

use super::error::{InvalidEntry, require};
use crate::OVER_LIMIT;
use crate::request::RequestMatch;

const METHODS: [&str; 9] = [
    "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE",
];
/// The headers that an entry may not change. They control the framing of messages, so changing one
/// could turn a single request into two.
const FRAMING_HEADERS: [&str; 4] = [
    "content-length",
    "transfer-encoding",
    "connection",
    "upgrade",
];

const HEADER_TESTS: &str = "Present, Exact, Prefix, Suffix, or Regex";
const PARAMETER_TESTS: &str = "Present, Exact, or Regex";

pub(super) fn route_match(http: &HttpMatch, place: String) -> Result<(), InvalidEntry> {
    let place = ConditionPath {
        field_prefix: format!("{place} "),
        whole: place,
    };
    place.paths(&http.path_exact, &http.path_prefix, &http.path_regex)?;
    for (at, header) in http.headers.iter().enumerate() {
        let tests: [&dyn Field; 5] = [
            &header.present,
            &header.exact,
            &header.prefix,
            &header.suffix,
            &header.regex,
        ];
        place.named(&format!("Header[{at}]"), &header.name, &tests, HEADER_TESTS)?;
    }
    for (at, parameter) in http.parameters.iter().enumerate() {
        let tests: [&dyn Field; 3] = [&parameter.present, &parameter.exact, &parameter.regex];
        place.named(
            &format!("QueryParam[{at}]"),
            &parameter.name,
            &tests,
            PARAMETER_TESTS,
        )?;
    }
    place.methods_and_patterns(&http.condition())
}

pub(super) fn permission(http: &HttpPermission, place: String) -> Result<(), InvalidEntry> {
    let place = ConditionPath {
        field_prefix: format!("{place}."),
        whole: place,
    };
    place.paths(&http.path_exact, &http.path_prefix, &http.path_regex)?;
    for (at, header) in http.headers.iter().enumerate() {
        let tests: [&dyn Field; 6] = [
            &header.present,
            &header.exact,
            &header.prefix,
            &header.suffix,
            &header.contains,
            &header.regex,
        ];
        place.named(&format!("Header[{at}]"), &header.name, &tests, HEADER_TESTS)?;
    }
    place.methods_and_patterns(&http.condition())
}

/// Names the condition that is being validated, for error messages. `whole` refers to the condition
/// itself, and `field_prefix` is put before the name of one of its fields.
struct ConditionPath {
    whole: String,
    field_prefix: String,
}

impl ConditionPath {
    fn paths(&self, exact: &str, prefix: &str, regex: &str) -> Result<(), InvalidEntry> {
        let ConditionPath {
            whole,
            field_prefix,
        } = self;
        for (name, path) in [("PathExact", exact), ("PathPrefix", prefix)] {
            require!(
                path.is_empty() || path.starts_with('/'),
                "{field_prefix}{name} doesn't start with '/': {path:?}"
            );
        }
        let path_count = [exact, prefix, regex]
            .iter()
            .filter(|path| !path.is_empty())
            .count();
        require!(
            path_count <= 1,
            "{whole} should only contain at most one of PathExact, PathPrefix, or PathRegex"
        );
        Ok(())
    }

    /// Checks that a condition on a header or query parameter has a name, and exactly one
    /// of `tests`.
    fn named(
        &self,
        item: &str,
        name: &str,
        tests: &[&dyn Field],
        test_names: &str,
    ) -> Result<(), InvalidEntry> {
        let prefix = &self.field_prefix;
        require!(
            !name.is_empty(),
            "{prefix}{item} missing required Name field"
        );
        require!(
            tests.iter().filter(|test| test.is_set()).count() == 1,
            "{prefix}{item} should only contain one of {test_names}"
        );
        Ok(())
    }

    fn methods_and_patterns(&self, condition: &RequestCondition) -> Result<(), InvalidEntry> {
        let ConditionPath {
            whole,
            field_prefix,
        } = self;
        let mut seen = BTreeSet::new();
        for method in &condition.methods {
            require!(
                METHODS.contains(&method.as_str()),
                "{field_prefix}Methods contains an invalid method {method:?}"
            );
            require!(
                seen.insert(method.as_str()),
                "{field_prefix}Methods contains {method:?} more than once"
            );
        }
        RequestMatch::check(condition).map_err(|error| match error {
            FilterError::Limit { what, limit } => InvalidEntry(format!(
                "{whole} has more than {limit} {what}, {OVER_LIMIT}"
            )),
            error => InvalidEntry(format!("{whole}: {error}")),
        })
    }
}

pub(super) fn header_edits(given: &Option<HeaderEdits>) -> Result<(), InvalidEntry> {
    if let Some(edits) = given {
        for (name, value) in edits.add.iter().chain(&edits.set) {
            header_name(name)?;
            require!(
                !value.contains(char::is_control),
                "the header {name} contains a control character"
            );
        }
        for name in &edits.remove {
            header_name(name)?;
        }
    }
    Ok(())
}

fn header_name(name: &str) -> Result<(), InvalidEntry> {
    let is_token_byte =
        |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    require!(
        !name.is_empty() && name.bytes().all(is_token_byte),
        "{name:?} is not the name of a header"
    );
    require!(
        !FRAMING_HEADERS.contains(&&*name.to_lowercase()),
        "the header {name} cannot be changed"
    );
    Ok(())
}
