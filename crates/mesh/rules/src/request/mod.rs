//! Matches HTTP requests, for routes and for the permissions of intentions.
//!
//! Source: Consul 2.1 documentation, "Service intentions configuration reference"; Envoy 1.39
//! documentation, "HeaderMatcher".

pub mod template;

use tribune_mesh_model::condition::{NamedCondition, RequestCondition, TextCondition, TextTest};
use tribune_mesh_model::plan::Plan;
use tribune_state::filter::{Budget, FilterError, Pattern};

#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    /// All values of the header with a name in lower case.
    pub header: &'a dyn Fn(&str) -> Vec<String>,
}

impl Request<'_> {
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let mut all = self
            .query
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        all.find(|(key, _)| *key == name).map(|(_, value)| value)
    }
}

/// Conditions that must all hold.
#[derive(Debug)]
pub struct RequestMatch {
    path: TextMatch,
    methods: Vec<String>,
    headers: Vec<(String, TextMatch)>,
    parameters: Vec<(String, TextMatch)>,
}

#[derive(Debug)]
struct TextMatch {
    test: Test,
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
    /// # Errors
    /// If a regular expression is invalid.
    pub fn new(condition: &RequestCondition) -> Result<RequestMatch, FilterError> {
        let named = |list: &[NamedCondition]| {
            let compile =
                |own: &NamedCondition| Ok((own.name.clone(), TextMatch::new(&own.value)?));
            list.iter().map(compile).collect::<Result<_, FilterError>>()
        };
        Ok(RequestMatch {
            path: TextMatch::new(&condition.path)?,
            methods: condition.methods.clone(),
            headers: named(&condition.headers)?,
            parameters: named(&condition.parameters)?,
        })
    }

    /// Compiles one regular expression at a time, and keeps none.
    ///
    /// # Errors
    /// As for [`RequestMatch::new`].
    pub fn check(condition: &RequestCondition) -> Result<(), FilterError> {
        regexes(condition).try_for_each(|regex| Pattern::whole(regex).map(drop))
    }

    /// A repeated header counts as one, with commas between its values. A rule that denies also
    /// matches each value alone, a method in any case, and a request that is too costly to compare.
    pub fn matches(&self, request: &Request<'_>, denies: bool) -> bool {
        let budget = &Budget::default();
        let has_header = |(name, test): &(String, TextMatch)| {
            let values = match &**name {
                ":method" => vec![request.method.to_owned()],
                ":path" if request.query.is_empty() => vec![request.path.to_owned()],
                ":path" => vec![format!("{}?{}", request.path, request.query)],
                ":authority" => (request.header)("host"),
                name => (request.header)(name),
            };
            test.matches(values.first().map(|_| values.join(",")).as_deref(), budget)
                || denies && values.iter().any(|value| test.matches(Some(value), budget))
        };
        let is_method = |method: &String| {
            method == request.method || denies && method.eq_ignore_ascii_case(request.method)
        };
        let matches = (self.methods.is_empty() || self.methods.iter().any(is_method))
            && self.path.matches(Some(request.path), budget)
            && self.headers.iter().all(has_header)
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

    /// The length of the part of a path that `PrefixRewrite` replaces.
    pub fn prefix_bytes(&self) -> usize {
        if let Test::Exact(text) | Test::Prefix(text) = &self.path.test {
            text.len()
        } else {
            0
        }
    }
}

/// About as much memory as the regular expressions of a plan's routes take in the built-in proxy.
pub fn route_regex_bytes(plan: &Plan) -> usize {
    let sites = plan.listeners.iter().flat_map(|listener| &listener.sites);
    sites
        .flat_map(|site| &site.routes)
        .map(|route| regex_bytes(&route.condition.condition()))
        .sum()
}

/// The same for its intentions.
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
        let folded = |text: &str| {
            if ignores_case {
                text.to_ascii_lowercase()
            } else {
                text.to_owned()
            }
        };
        let test = match &condition.test {
            TextTest::Present => Test::Present,
            TextTest::Exact(whole) => Test::Exact(folded(whole)),
            TextTest::Prefix(start) => Test::Prefix(folded(start)),
            TextTest::Suffix(end) => Test::Suffix(folded(end)),
            TextTest::Contains(part) => Test::Contains(folded(part)),
            TextTest::Regex(regex) => Test::Regex(Pattern::whole(regex)?),
        };
        Ok(TextMatch {
            test,
            ignores_case,
            is_inverted: condition.is_inverted,
        })
    }

    fn matches(&self, text: Option<&str>, budget: &Budget) -> bool {
        let Some(text) = text else {
            return self.is_inverted && matches!(self.test, Test::Present);
        };
        let text = if self.ignores_case {
            &text.to_ascii_lowercase()
        } else {
            text
        };
        self.is_inverted
            != match &self.test {
                Test::Present => true,
                Test::Exact(whole) => text == whole,
                Test::Prefix(start) => text.starts_with(start),
                Test::Suffix(end) => text.ends_with(end),
                Test::Contains(part) => text.contains(part),
                Test::Regex(pattern) => pattern.is_match(text, budget),
            }
    }
}
