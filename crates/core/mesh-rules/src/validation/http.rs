//! Validates the HTTP conditions of routes and intentions, and the changes that are made to
//! headers.

use std::collections::BTreeSet;

use tribune_mesh_model::codec::Field;
use tribune_mesh_model::condition::RequestCondition;
use tribune_mesh_model::entry::{HeaderEdits, HttpMatch, HttpPermission};
use tribune_state::filter::FilterError;

use super::error::{InvalidEntry, require};
use crate::OVER_LIMIT;
use crate::http_matching::RequestMatch;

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

// The ways to test a header or a query parameter, as error messages list them.
const HEADER_TESTS: &str = "Present, Exact, Prefix, Suffix, or Regex";
const PARAMETER_TESTS: &str = "Present, Exact, or Regex";

/// Validates the condition of a route. `place` names it in error messages.
pub(super) fn route_match(http: &HttpMatch, place: String) -> Result<(), InvalidEntry> {
    let validator = ConditionValidator {
        field_prefix: format!("{place} "),
        whole: place,
    };
    validator.check_paths(&http.path_exact, &http.path_prefix, &http.path_regex)?;
    for (position, header) in http.headers.iter().enumerate() {
        let tests: [&dyn Field; 5] = [
            &header.present,
            &header.exact,
            &header.prefix,
            &header.suffix,
            &header.regex,
        ];
        validator.check_named(
            &format!("Header[{position}]"),
            &header.name,
            &tests,
            HEADER_TESTS,
        )?;
    }
    for (position, parameter) in http.parameters.iter().enumerate() {
        let tests: [&dyn Field; 3] = [&parameter.present, &parameter.exact, &parameter.regex];
        validator.check_named(
            &format!("QueryParam[{position}]"),
            &parameter.name,
            &tests,
            PARAMETER_TESTS,
        )?;
    }
    validator.check_methods_and_patterns(&http.condition())
}

/// Validates the condition of an intention's permission. `place` names it in error messages.
pub(super) fn permission(http: &HttpPermission, place: String) -> Result<(), InvalidEntry> {
    let validator = ConditionValidator {
        field_prefix: format!("{place}."),
        whole: place,
    };
    validator.check_paths(&http.path_exact, &http.path_prefix, &http.path_regex)?;
    for (position, header) in http.headers.iter().enumerate() {
        let tests: [&dyn Field; 6] = [
            &header.present,
            &header.exact,
            &header.prefix,
            &header.suffix,
            &header.contains,
            &header.regex,
        ];
        validator.check_named(
            &format!("Header[{position}]"),
            &header.name,
            &tests,
            HEADER_TESTS,
        )?;
    }
    validator.check_methods_and_patterns(&http.condition())
}

/// Validates the HTTP match condition of a route or an intention.
///
/// Both fields are for error messages. `whole` is the condition's name, such as `Route[0]`, and
/// `field_prefix` is the text that goes before the name of a faulty field.
struct ConditionValidator {
    whole: String,
    field_prefix: String,
}

impl ConditionValidator {
    fn check_paths(&self, exact: &str, prefix: &str, regex: &str) -> Result<(), InvalidEntry> {
        let ConditionValidator {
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
    fn check_named(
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

    fn check_methods_and_patterns(&self, condition: &RequestCondition) -> Result<(), InvalidEntry> {
        let ConditionValidator {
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
    let Some(edits) = given else {
        return Ok(());
    };
    for (name, value) in edits.add.iter().chain(&edits.set) {
        check_header_name(name)?;
        require!(
            !value.contains(char::is_control),
            "the header {name} contains a control character"
        );
    }
    for name in &edits.remove {
        check_header_name(name)?;
    }
    Ok(())
}

fn check_header_name(name: &str) -> Result<(), InvalidEntry> {
    let is_token_byte =
        |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    require!(
        !name.is_empty() && name.bytes().all(is_token_byte),
        "{name:?} is not the name of a header"
    );
    require!(
        !FRAMING_HEADERS.contains(&name.to_lowercase().as_str()),
        "the header {name} cannot be changed"
    );
    Ok(())
}
