//! Conditions on an HTTP request, in a form that routes and the permissions of intentions share.
//!
//! Configuration entries spell such conditions in two ways: `HttpMatch` in a route, and
//! `HttpPermission` in an intention. Both convert to a `RequestCondition`.

use crate::entry::{HttpMatch, HttpPermission, Permission};

/// The conditions that a request must meet. A request matches only if it meets all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestCondition {
    pub path: TextCondition,
    /// The HTTP methods that match. An empty list matches any method.
    pub methods: Vec<String>,
    pub headers: Vec<NamedCondition>,
    pub parameters: Vec<NamedCondition>,
}

/// A condition on the header or query parameter `name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedCondition {
    pub name: String,
    pub value: TextCondition,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TextCondition {
    pub test: TextTest,
    /// True to compare without regard to case. Regular expressions ignore this flag.
    pub ignores_case: bool,
    pub is_inverted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TextTest {
    /// Matches any value, as long as one is present.
    #[default]
    Present,
    Exact(String),
    Prefix(String),
    Suffix(String),
    Contains(String),
    /// A regular expression that must match the whole value.
    Regex(String),
}

/// The fields of a configuration entry that each select a way to compare a string. Validation
/// allows at most one of them to be set.
#[derive(Clone, Copy, Default)]
struct MatchFields<'a> {
    regex: &'a str,
    exact: &'a str,
    prefix: &'a str,
    suffix: &'a str,
    contains: &'a str,
}

impl From<MatchFields<'_>> for TextCondition {
    fn from(fields: MatchFields<'_>) -> TextCondition {
        let test = if !fields.regex.is_empty() {
            TextTest::Regex(fields.regex.to_owned())
        } else if !fields.exact.is_empty() {
            TextTest::Exact(fields.exact.to_owned())
        } else if !fields.prefix.is_empty() {
            TextTest::Prefix(fields.prefix.to_owned())
        } else if !fields.suffix.is_empty() {
            TextTest::Suffix(fields.suffix.to_owned())
        } else if !fields.contains.is_empty() {
            TextTest::Contains(fields.contains.to_owned())
        } else {
            TextTest::Present
        };
        TextCondition {
            test,
            ..TextCondition::default()
        }
    }
}

impl HttpMatch {
    pub fn condition(&self) -> RequestCondition {
        let path = MatchFields {
            regex: &self.path_regex,
            exact: &self.path_exact,
            prefix: &self.path_prefix,
            ..MatchFields::default()
        };
        let headers = self.headers.iter().map(|header| {
            let fields = MatchFields {
                regex: &header.regex,
                exact: &header.exact,
                prefix: &header.prefix,
                suffix: &header.suffix,
                ..MatchFields::default()
            };
            let value = TextCondition {
                is_inverted: header.invert,
                ..fields.into()
            };
            NamedCondition {
                name: header.name.to_lowercase(),
                value,
            }
        });
        let parameters = self.parameters.iter().map(|parameter| {
            let fields = MatchFields {
                regex: &parameter.regex,
                exact: &parameter.exact,
                ..MatchFields::default()
            };
            NamedCondition {
                name: parameter.name.clone(),
                value: fields.into(),
            }
        });
        RequestCondition {
            path: TextCondition {
                ignores_case: self.case_insensitive,
                ..path.into()
            },
            methods: self.methods.clone(),
            headers: headers.collect(),
            parameters: parameters.collect(),
        }
    }
}

impl HttpPermission {
    pub fn condition(&self) -> RequestCondition {
        let path = MatchFields {
            regex: &self.path_regex,
            exact: &self.path_exact,
            prefix: &self.path_prefix,
            ..MatchFields::default()
        };
        let headers = self.headers.iter().map(|header| {
            let fields = MatchFields {
                regex: &header.regex,
                exact: &header.exact,
                prefix: &header.prefix,
                suffix: &header.suffix,
                contains: &header.contains,
            };
            let value = TextCondition {
                ignores_case: header.ignore_case,
                is_inverted: header.invert,
                ..fields.into()
            };
            NamedCondition {
                name: header.name.to_lowercase(),
                value,
            }
        });
        RequestCondition {
            path: path.into(),
            methods: self.methods.clone(),
            headers: headers.collect(),
            parameters: Vec::new(),
        }
    }
}

impl Permission {
    pub fn condition(&self) -> RequestCondition {
        self.http
            .as_ref()
            .map(HttpPermission::condition)
            .unwrap_or_default()
    }

    /// Returns true unless the action is `allow`, so an action unknown to this version denies.
    pub fn denies(&self) -> bool {
        self.action != crate::entry::Action::Allow
    }
}

impl RequestCondition {
    pub fn has_regex(&self) -> bool {
        let headers_and_parameters = self
            .headers
            .iter()
            .chain(&self.parameters)
            .map(|named| &named.value);
        headers_and_parameters
            .chain([&self.path])
            .any(|value| matches!(value.test, TextTest::Regex(_)))
    }
}
