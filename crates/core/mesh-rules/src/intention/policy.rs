//! Enforces intentions on the connections and requests that reach a proxy.
//!
//! Invariant: a rule that cannot be applied denies.

use std::sync::Arc;

use tribune_balancer_core::matcher::path;
use tribune_mesh_model::WILDCARD;
use tribune_mesh_model::condition::{RequestCondition, TextTest};
use tribune_mesh_model::entry::Permission;
use tribune_mesh_model::plan::Rule;
use tribune_ordering::CollectOrdered as _;
use tribune_state::filter::FilterError;

use crate::http_matching::{Request, RequestMatch};

/// The intentions that protect one service, compiled for enforcement. Each element holds the name
/// of a calling service (or `*`), and what that caller may do.
#[derive(Debug)]
pub struct Policy(Vec<(String, Arc<Decision>)>);

/// What one caller may do.
#[derive(Debug, Default)]
pub struct Decision {
    /// The name of the intention that determines what the caller may do.
    pub name: String,
    /// The verdict for a request that matches none of `permissions`.
    allows: bool,
    /// The rules for single HTTP requests. The first one that matches decides.
    permissions: Vec<RequestRule>,
}

#[derive(Debug)]
struct RequestRule {
    condition: RequestMatch,
    denies: bool,
}

impl Policy {
    pub fn new(rules: &[Rule]) -> Policy {
        Policy(
            rules
                .iter()
                .map(|rule| (rule.source.clone(), Decision::new(rule).into()))
                .collect(),
        )
    }

    /// Returns the decision for `caller`. If no rule matches, the result denies everything.
    ///
    /// The first match decides, because the agent sends the rules with the highest precedence
    /// first.
    pub fn of(&self, caller: &str) -> Arc<Decision> {
        let found = self
            .0
            .iter()
            .find(|(source, _)| source == caller || source == WILDCARD);
        found
            .map(|(_, decision)| decision.clone())
            .unwrap_or_default()
    }
}

/// Returns the conditions of a permission, with the path normalized in the same way as a request's.
/// A path that contains `//` yields a second condition with the slashes merged, because an
/// application may interpret the path either way.
pub fn normal_forms(permission: &Permission) -> Vec<RequestCondition> {
    let condition = permission.condition();
    let (normal_path, make_test): (_, fn(String) -> TextTest) = match &condition.path.test {
        TextTest::Exact(whole) => (path::canonical(whole), TextTest::Exact),
        TextTest::Prefix(prefix) => (path::canonical_prefix(prefix), TextTest::Prefix),
        _ => return vec![condition],
    };
    let with_path = |path| {
        let mut form = condition.clone();
        form.path.test = make_test(path);
        form
    };
    let distinct_paths = [path::merged(&normal_path), normal_path]
        .into_iter()
        .collect_set();
    distinct_paths.into_iter().map(with_path).collect()
}

impl Decision {
    /// Compiles a rule. If one of its regular expressions is invalid, the result denies everything.
    fn new(rule: &Rule) -> Decision {
        let Rule {
            name,
            allows,
            permissions,
            ..
        } = rule;
        match request_rules(permissions) {
            Ok(permissions) => Decision {
                name: name.clone(),
                allows: *allows,
                permissions,
            },
            Err(error) => Decision {
                name: format!("{name}: {error}"),
                ..Decision::default()
            },
        }
    }

    /// True if the verdict depends on the content of each HTTP request.
    pub fn reads_requests(&self) -> bool {
        !self.permissions.is_empty()
    }

    /// Returns true if the caller may open a connection. HTTP permissions can be enforced only on
    /// an HTTP connection, where each request is then checked separately.
    pub fn allows_connection(&self, is_http: bool) -> bool {
        if self.reads_requests() {
            is_http
        } else {
            self.allows
        }
    }

    /// Returns true if the caller may send this request, whose path must already be normalized. The
    /// request must be allowed under every way in which an application could interpret that path.
    pub fn allows_request(&self, request: &Request<'_>) -> bool {
        if !self.reads_requests() {
            return self.allows;
        }
        let allows_path = |path: &str| self.first_match_allows(&Request { path, ..*request });
        // Applications interpret a path in different ways. For example, some decode `%2F` to a
        // slash, and others do not. `in_all_readings` checks every interpretation, and returns
        // `None` if some are allowed and some are denied. Deny the request in that case too.
        let verdict = path::in_all_readings(request.path, allows_path);
        verdict == Some(true)
    }

    /// Applies the first permission that matches the request, or the default if none does.
    fn first_match_allows(&self, request: &Request<'_>) -> bool {
        // Tell `matches` whether the rule is a deny, because deny rules are matched more broadly
        // than allow rules. For example, a deny rule for `GET` also matches the method `get`.
        // Otherwise a caller could evade the rule with a small change to its request.
        let first_match = self
            .permissions
            .iter()
            .find(|rule| rule.condition.matches(request, rule.denies));
        first_match.map_or(self.allows, |rule| !rule.denies)
    }
}

fn request_rules(permissions: &[Permission]) -> Result<Vec<RequestRule>, FilterError> {
    let mut rules = Vec::new();
    for permission in permissions {
        for form in normal_forms(permission) {
            let condition = RequestMatch::new(&form)?;
            rules.push(RequestRule {
                condition,
                denies: permission.denies(),
            });
        }
    }
    Ok(rules)
}
