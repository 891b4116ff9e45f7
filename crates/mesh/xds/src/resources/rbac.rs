//! Intentions as Envoy's RBAC. Its policies have no order, so each excludes what comes before it.

use std::collections::BTreeSet;

use serde_json::Value;
use tribune_mesh::chain::is_http;
use tribune_mesh::intention::{Rule, normal_forms};
use tribune_mesh::plan::Site;
use tribune_mesh::request::RequestMatch;
use tribune_mesh::{Fields, WILDCARD};

use super::spellings::{
    double_slash, hidden_dots, hidden_separators, with_each_value, with_other_readings,
};
use super::{matchers, tls};
use crate::messages::{Permission, Principal, Principals, Rbac, StringMatcher, message};

/// Only what a policy matches is allowed.
pub(super) fn rules(site: &Site, trust_domain: &str) -> Rbac {
    let caller = |service| {
        let principal_name = tls::identity(trust_domain, None, service);
        message!(Principal { authenticated: message!(Authenticated { principal_name }) })
    };
    let (mut policies, mut named) = (Vec::new(), BTreeSet::new());
    for rule in &site.intentions {
        let callers = match &*rule.source {
            WILDCARD => {
                all(named.iter().map(|it| not(caller(Some(*it)))).chain([caller(None)]).collect())
            }
            source if named.insert(source) => caller(Some(source)),
            _ => continue,
        };
        if let Some(requests) = allowed_requests(rule, is_http(&site.protocol)) {
            let principals = [all(vec![callers, requests])];
            let value = message!(Policy { principals, permissions: [Permission { any: true }] });
            policies.push(message!(NamedPolicy { key: &rule.name, value }));
        }
        if rule.source == WILDCARD {
            break;
        }
    }
    Rbac { policies }
}

/// Envoy's RE2 may refuse a regular expression that Tribune accepts. In this version of a site,
/// each rule that has one denies. None if there is no such rule.
pub(super) fn without_expressions(site: &Site) -> Option<Site> {
    let has_one = |it: &Value| {
        it.has("HTTP.PathRegex") || it.list("HTTP.Header").iter().any(|it| it.has("Regex"))
    };
    let mut safe = site.clone();
    for rule in safe.intentions.iter_mut().filter(|it| it.permissions.iter().any(has_one)) {
        (rule.allows, rule.permissions) = (false, Vec::new());
    }
    (safe != *site).then_some(safe)
}

/// None if the rule allows nothing, or cannot be applied.
fn allowed_requests(Rule { allows, permissions, .. }: &Rule, is_http: bool) -> Option<Principal> {
    if permissions.iter().any(|it| !is_http || RequestMatch::new(it.at("HTTP")).is_err()) {
        return None;
    }
    let (mut allowed, mut not_denied) = (Vec::new(), Vec::new());
    if permissions.iter().any(|it| matchers::text(it.at("HTTP"), "Path").is_some()) {
        not_denied.push(not(path(hidden_dots())));
    }
    let denies = |permission: &Value| permission.text("Action") != "allow";
    let tests_target = |permission: &Value| {
        permission.list("HTTP.Header").iter().any(|header| header.text("Name") == ":path")
    };
    // A match on this header has no other readings.
    if permissions.iter().any(|permission| denies(permission) && tests_target(permission)) {
        not_denied.push(not(path(double_slash())));
    }
    for run in permissions.chunk_by(|one, next| denies(one) == denies(next)) {
        let forms = run.iter().flat_map(|permission| normal_forms(permission.at("HTTP")));
        let matches = any(forms.map(|http| requests(&http, run.iter().any(denies))).collect());
        if run.iter().any(denies) {
            not_denied.push(not(matches));
        } else {
            allowed.push(all([&not_denied[..], &[matches]].concat()));
        }
    }
    allowed.extend(allows.then(|| all(not_denied)));
    (!allowed.is_empty()).then(|| any(allowed))
}

fn requests(http: &Value, denies: bool) -> Principal {
    let paths = matchers::text(http, "Path");
    let paths = paths.map(|it| path(if denies { with_other_readings(&it) } else { it }));
    let headers = matchers::headers(http)
        .into_iter()
        .map(|it| message!(Principal { header: if denies { with_each_value(it) } else { it } }));
    // `/[^/]+[.]css` must not allow `/admin;.css`.
    let pattern = http.text("PathRegex").trim_end_matches(['$', ')', '?']);
    let is_open =
        denies || pattern.is_empty() || pattern.ends_with(".*") || pattern.ends_with(".+");
    all(headers.chain(paths).chain((!is_open).then(|| not(path(hidden_separators())))).collect())
}

fn path(path: StringMatcher) -> Principal {
    message!(Principal { url_path: message!(PathMatcher { path }) })
}

fn all(ids: Vec<Principal>) -> Principal {
    if ids.is_empty() {
        message!(Principal { any: true })
    } else {
        message!(Principal { and_ids: Principals { ids } })
    }
}

fn any(ids: Vec<Principal>) -> Principal {
    message!(Principal { or_ids: Principals { ids } })
}

fn not(id: Principal) -> Principal {
    message!(Principal { not_id: Box::new(id) })
}
