//! Matches HTTP requests, for routes and for the permissions of intentions.
//!
//! A `Budget` limits the work that regular expressions may do for one request.
//!
//! Source: Consul 2.1 documentation, "Service intentions configuration reference"; Envoy 1.39
//! documentation, "HeaderMatcher".

pub mod template;

use tribune_mesh_model::condition::{NamedCondition, RequestCondition, TextCondition, TextTest};
use tribune_mesh_model::plan::Plan;
use tribune_state::filter::{Budget, FilterError, Pattern};

/// The parts of an HTTP request that a condition can test.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    /// Returns all values of a header, given its name in lower case.
    pub header: &'a dyn Fn(&str) -> Vec<String>,
}

impl Request<'_> {
    /// Returns the first value of a query parameter, without percent-decoding it.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let mut pairs = self
            .query
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
    }
}

/// A compiled `RequestCondition`. A request matches only if it meets all of the conditions.
#[derive(Debug)]
pub struct RequestMatch {
    path: TextMatch,
    methods: Vec<String>,
    /// The name of each header to test, with the test for its value.
    headers: Vec<(String, TextMatch)>,
    /// The name of each query parameter to test, with the test for its value.
    parameters: Vec<(String, TextMatch)>,
}

/// A compiled condition on one string, such as the path or the value of a header.
#[derive(Debug)]
struct TextMatch {
    test: Test,
    /// If true, the text in `test` is in lower case. It is never true for a regular expression.
    ignores_case: bool,
    is_inverted: bool,
}

#[derive(Debug)]
enum Test {
    Present,
    Exact(String),
    Prefix(String),
    Suffix(String),
    Contains(String),
    Regex(Pattern),
}

impl RequestMatch {
    /// Compiles a condition.
    ///
    /// # Errors
    /// Fails if a regular expression is invalid.
    pub fn new(condition: &RequestCondition) -> Result<RequestMatch, FilterError> {
        Ok(RequestMatch {
            path: TextMatch::new(&condition.path)?,
            methods: condition.methods.clone(),
            headers: compile_named(&condition.headers)?,
            parameters: compile_named(&condition.parameters)?,
        })
    }

    /// Validates a condition. Its regular expressions are compiled one at a time, and none is kept.
    ///
    /// # Errors
    /// Fails if a regular expression is invalid.
    pub fn check(condition: &RequestCondition) -> Result<(), FilterError> {
        regexes(condition).try_for_each(|regex| Pattern::whole(regex).map(drop))
    }

    /// Returns true if the request meets all conditions. `denies` is true if the conditions belong
    /// to a rule that denies. Such a rule matches more broadly, so that a caller cannot evade it:
    /// it also matches each value of a repeated header, a method in any case, and a request that is
    /// too expensive to compare.
    pub fn matches(&self, request: &Request<'_>, denies: bool) -> bool {
        let budget = &Budget::default();
        let ignores_method_case = denies;
        let matches = self.matches_method(request.method, ignores_method_case)
            && self.path.matches(Some(request.path), budget)
            && self
                .headers
                .iter()
                .all(|(name, test)| test.matches_header(request, name, denies, budget))
            && self
                .parameters
                .iter()
                .all(|(name, test)| test.matches(request.parameter(name), budget));
        if budget.is_exceeded() {
            denies
        } else {
            matches
        }
    }

    fn matches_method(&self, method: &str, ignores_case: bool) -> bool {
        if self.methods.is_empty() {
            return true;
        }
        self.methods.iter().any(|listed| {
            if ignores_case {
                listed.eq_ignore_ascii_case(method)
            } else {
                listed == method
            }
        })
    }

    /// Returns the length of the part of a path that `PrefixRewrite` replaces.
    pub fn prefix_bytes(&self) -> usize {
        if let Test::Exact(text) | Test::Prefix(text) = &self.path.test {
            text.len()
        } else {
            0
        }
    }
}

fn compile_named(conditions: &[NamedCondition]) -> Result<Vec<(String, TextMatch)>, FilterError> {
    conditions
        .iter()
        .map(|named| Ok((named.name.clone(), TextMatch::new(&named.value)?)))
        .collect()
}

/// Estimates the memory in bytes that the built-in proxy needs for the regular expressions in its
/// configured routes.
pub fn route_regex_bytes(plan: &Plan) -> usize {
    let sites = plan.listeners.iter().flat_map(|listener| &listener.sites);
    sites
        .flat_map(|site| &site.routes)
        .map(|route| regex_bytes(&route.condition.condition()))
        .sum()
}

/// Estimates the memory in bytes that the built-in proxy needs for the regular expressions in the
/// intentions that it enforces.
pub fn intention_regex_bytes(plan: &Plan) -> usize {
    let sites = plan.listeners.iter().flat_map(|listener| &listener.sites);
    let permissions = sites
        .flat_map(|site| &site.intentions)
        .flat_map(|rule| &rule.permissions);
    permissions
        .map(|permission| regex_bytes(&permission.condition()))
        .sum()
}

fn regex_bytes(condition: &RequestCondition) -> usize {
    regexes(condition).map(Pattern::estimate_bytes).sum()
}

/// Iterates over the regular expressions for the path, the headers and the query parameters.
fn regexes(condition: &RequestCondition) -> impl Iterator<Item = &str> {
    let named = condition
        .headers
        .iter()
        .chain(&condition.parameters)
        .map(|named| &named.value);
    [&condition.path]
        .into_iter()
        .chain(named)
        .filter_map(|text| match &text.test {
            TextTest::Regex(regex) => Some(regex.as_str()),
            _ => None,
        })
}

impl TextMatch {
    fn new(condition: &TextCondition) -> Result<TextMatch, FilterError> {
        let ignores_case = condition.ignores_case && !matches!(condition.test, TextTest::Regex(_));
        let normalized = |text: &str| {
            if ignores_case {
                text.to_ascii_lowercase()
            } else {
                text.to_owned()
            }
        };
        let test = match &condition.test {
            TextTest::Present => Test::Present,
            TextTest::Exact(whole) => Test::Exact(normalized(whole)),
            TextTest::Prefix(start) => Test::Prefix(normalized(start)),
            TextTest::Suffix(end) => Test::Suffix(normalized(end)),
            TextTest::Contains(part) => Test::Contains(normalized(part)),
            TextTest::Regex(regex) => Test::Regex(Pattern::whole(regex)?),
        };
        Ok(TextMatch {
            test,
            ignores_case,
            is_inverted: condition.is_inverted,
        })
    }

    /// Tests the request's header `name`. The values of a repeated header are joined with commas.
    ///
    /// `denies` is true if a match denies the request. Each value is then also tested separately,
    /// so that a client cannot evade the rule by sending the header twice.
    fn matches_header(
        &self,
        request: &Request<'_>,
        name: &str,
        denies: bool,
        budget: &Budget,
    ) -> bool {
        let values = match name {
            ":method" => vec![request.method.to_owned()],
            ":path" if request.query.is_empty() => vec![request.path.to_owned()],
            ":path" => vec![format!("{}?{}", request.path, request.query)],
            ":authority" => (request.header)("host"),
            name => (request.header)(name),
        };
        let joined = if values.is_empty() {
            None
        } else {
            Some(values.join(","))
        };
        if self.matches(joined.as_deref(), budget) {
            return true;
        }
        denies && values.iter().any(|value| self.matches(Some(value), budget))
    }

    /// Tests a value. An absent value (`None`) matches only an inverted test for presence.
    fn matches(&self, text: Option<&str>, budget: &Budget) -> bool {
        let Some(text) = text else {
            return self.is_inverted && matches!(self.test, Test::Present);
        };
        let text = if self.ignores_case {
            &text.to_ascii_lowercase()
        } else {
            text
        };
        let passes = match &self.test {
            Test::Present => true,
            Test::Exact(whole) => text == whole,
            Test::Prefix(start) => text.starts_with(start),
            Test::Suffix(end) => text.ends_with(end),
            Test::Contains(part) => text.contains(part),
            Test::Regex(pattern) => pattern.is_match(text, budget),
        };
        if self.is_inverted { !passes } else { passes }
    }
}
