//! The conditions on a request, in one form for routes and for the permissions of intentions.

use crate::entry::{HttpMatch, HttpPermission, Permission};

/// All of them must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestCondition {
    pub path: TextCondition,
    /// Empty for any.
    pub methods: Vec<String>,
    pub headers: Vec<NamedCondition>,
    pub parameters: Vec<NamedCondition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedCondition {
    pub name: String,
    pub value: TextCondition,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TextCondition {
    pub test: TextTest,
    /// It does not apply to a regular expression.
    pub ignores_case: bool,
    pub is_inverted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TextTest {
    /// Any text matches.
    #[default]
    Present,
    Exact(String),
    Prefix(String),
    Suffix(String),
    Contains(String),
    /// It must match the whole text.
    Regex(String),
}

/// The fields of an entry that each name a test. Validation lets it set only one.
#[derive(Clone, Copy, Default)]
struct Tests<'a> {
    regex: &'a str,
    exact: &'a str,
    prefix: &'a str,
    suffix: &'a str,
    contains: &'a str,
}

impl From<Tests<'_>> for TextCondition {
    fn from(tests: Tests<'_>) -> TextCondition {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let test = (given(tests.regex).map(TextTest::Regex))
            .or(given(tests.exact).map(TextTest::Exact))
            .or(given(tests.prefix).map(TextTest::Prefix))
            .or(given(tests.suffix).map(TextTest::Suffix))
            .or(given(tests.contains).map(TextTest::Contains));
        TextCondition {
            test: test.unwrap_or_default(),
            ..TextCondition::default()
        }
    }
}

impl HttpMatch {
    pub fn condition(&self) -> RequestCondition {
        let path = Tests {
            regex: &self.path_regex,
            exact: &self.path_exact,
            prefix: &self.path_prefix,
            ..Tests::default()
        };
        let headers = self.headers.iter().map(|header| {
            let tests = Tests {
                regex: &header.regex,
                exact: &header.exact,
                prefix: &header.prefix,
                suffix: &header.suffix,
                ..Tests::default()
            };
            let value = TextCondition {
                is_inverted: header.invert,
                ..tests.into()
            };
            NamedCondition {
                name: header.name.to_lowercase(),
                value,
            }
        });
        let parameters = self.parameters.iter().map(|parameter| {
            let tests = Tests {
                regex: &parameter.regex,
                exact: &parameter.exact,
                ..Tests::default()
            };
            NamedCondition {
                name: parameter.name.clone(),
                value: tests.into(),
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
        let path = Tests {
            regex: &self.path_regex,
            exact: &self.path_exact,
            prefix: &self.path_prefix,
            ..Tests::default()
        };
        let headers = self.headers.iter().map(|header| {
            let tests = Tests {
                regex: &header.regex,
                exact: &header.exact,
                prefix: &header.prefix,
                suffix: &header.suffix,
                contains: &header.contains,
            };
            let value = TextCondition {
                ignores_case: header.ignore_case,
                is_inverted: header.invert,
                ..tests.into()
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

    /// An action that this version does not know denies.
    pub fn denies(&self) -> bool {
        self.action != crate::entry::Action::Allow
    }
}

impl RequestCondition {
    pub fn has_regex(&self) -> bool {
        let named = self
            .headers
            .iter()
            .chain(&self.parameters)
            .map(|named| &named.value);
        named
            .chain([&self.path])
            .any(|value| matches!(value.test, TextTest::Regex(_)))
    }
}
