//! Translates intentions into Envoy's RBAC policies. Intentions are ordered and policies are not,
//! so each policy explicitly excludes what earlier intentions match.
//!
//! A `Rule` is one intention, and an `entry::Permission` allows or denies some of its HTTP
//! requests. Every test, whether of the caller or of the request, becomes a *matcher*: an Envoy
//! `Principal`. The functions `all`, `any_of` and `not` combine matchers. A policy also has an
//! `EnvoyPermission`, which is set to match everything. `message!` builds a protobuf message, with
//! default values for the fields that it does not list.

use std::collections::BTreeSet;

use tribune_mesh_model::condition::{RequestCondition, TextTest};
use tribune_mesh_model::plan::{Rule, Site};
use tribune_mesh_model::{WILDCARD, entry};
use tribune_mesh_rules::http_matching::RequestMatch;
use tribune_mesh_rules::intention::normal_forms;

use super::spellings::{
    double_slash, hidden_dots, hidden_separators, with_each_value, with_other_readings,
};
use super::{matchers, tls};
use crate::messages::{
    Permission as EnvoyPermission, Principal, Principals, Rbac, StringMatcher, message,
};

/// The longest list of allowing and denying permissions that is translated for Envoy in one piece.
/// Consecutive permissions with the same action count as one (a `Run`).
///
/// In Envoy's form, each allowing run must repeat all denying runs before it, so the output grows
/// quadratically. A longer list is therefore split into halves.
const FLAT_RUNS_MAX: usize = 16;

/// Translates the intentions of one service into Envoy RBAC policies. Envoy allows a call only if
/// one of these policies matches it.
pub(super) fn rules(site: &Site, trust_domain: &str) -> Rbac {
    let mut policies = Vec::new();
    let mut named_sources = BTreeSet::new();
    for rule in &site.intentions {
        let callers = if rule.source == WILDCARD {
            other_callers(trust_domain, &named_sources)
        } else {
            // Only the first rule for each source applies.
            let is_first = named_sources.insert(&*rule.source);
            if !is_first {
                continue;
            }
            caller(trust_domain, Some(&*rule.source))
        };
        if let Some(requests) = allowed_requests(rule, site.protocol.is_http()) {
            let principals = [all(vec![callers, requests])];
            let value = message!(Policy {
                principals,
                permissions: [EnvoyPermission { any: true }]
            });
            policies.push(message!(NamedPolicy {
                key: &rule.name,
                value
            }));
        }
        // The wildcard covers all remaining callers, so no later rule applies.
        if rule.source == WILDCARD {
            break;
        }
    }
    Rbac { policies }
}

/// Matches callers with the certificate of `service`, or of any service if it is `None`.
fn caller(trust_domain: &str, service: Option<&str>) -> Principal {
    let any_datacenter = None;
    let principal_name = tls::identity(trust_domain, any_datacenter, service);
    message!(Principal {
        authenticated: message!(Authenticated { principal_name })
    })
}

/// Matches every service of the trust domain except those in `excluded`.
fn other_callers(trust_domain: &str, excluded: &BTreeSet<&str>) -> Principal {
    let mut conditions: Vec<Principal> = excluded
        .iter()
        .map(|name| not(caller(trust_domain, Some(*name))))
        .collect();
    let any_service = None;
    conditions.push(caller(trust_domain, any_service));
    all(conditions)
}

/// Returns a copy of a service's configuration in which every intention that uses a regular
/// expression denies all calls. Returns `None` if no intention uses one. The copy is a fallback,
/// because Envoy's RE2 may reject an expression that Tribune accepts.
pub(super) fn without_expressions(site: &Site) -> Option<Site> {
    let mut safe = site.clone();
    for rule in &mut safe.intentions {
        if rule
            .permissions
            .iter()
            .any(|permission| permission.condition().has_regex())
        {
            rule.allows = false;
            rule.permissions.clear();
        }
    }
    (safe != *site).then_some(safe)
}

/// Returns a matcher for the requests that the intention `rule` allows, or `None` if it allows
/// none. An intention also allows none if it has an invalid HTTP condition, or if it has HTTP
/// conditions although the service does not speak HTTP.
fn allowed_requests(rule: &Rule, is_http: bool) -> Option<Principal> {
    let permissions = &rule.permissions;
    let conditions: Vec<_> = permissions
        .iter()
        .map(entry::Permission::condition)
        .collect();
    let has_unusable_condition = conditions
        .iter()
        .any(|condition| !is_http || RequestMatch::check(condition).is_err());
    if has_unusable_condition {
        return None;
    }
    let guards = path_guards(permissions, &conditions);

    let mut runs: Vec<Run> = permissions
        .chunk_by(|one, next| one.denies() == next.denies())
        .map(Run::of)
        .collect();
    if rule.allows {
        // The intention allows the requests that match none of its HTTP permissions. The first
        // matching element of `runs` decides about a request, so end the list with one that allows
        // every request.
        runs.push(Run::Allow(None));
    }
    let alternatives = allowed(&runs, guards);
    if alternatives.is_empty() {
        return None;
    }
    Some(any_of(alternatives))
}

/// Returns extra Envoy matchers that every HTTP request must satisfy to be allowed by an intention.
/// They reject unusual spellings of the path, such as `/public/..;/admin`, with which a caller
/// could get around the intention's `permissions`.
///
/// `conditions` has one element for each of `permissions`, and says which requests that permission
/// applies to.
fn path_guards(
    permissions: &[entry::Permission],
    conditions: &[RequestCondition],
) -> Vec<Principal> {
    let mut guards = Vec::new();
    // A permission that says nothing about the request path has the test `TextTest::Present`.
    let tests_path = conditions
        .iter()
        .any(|condition| condition.path.test != TextTest::Present);
    if tests_path {
        // Refuse `.` and `..` segments that Envoy has not resolved, as in `/public/..;/admin`.
        guards.push(not(path(hidden_dots())));
    }
    // A denial by the `:path` header matches only the exact spelling, so a caller could bypass
    // it with `//admin` instead of `/admin`. If there is such a test, refuse all paths with a
    // double slash.
    let denies_by_path_header = permissions
        .iter()
        .zip(conditions)
        .filter(|(permission, _)| permission.denies())
        .flat_map(|(_, condition)| &condition.headers)
        .any(|header| header.name == ":path");
    if denies_by_path_header {
        guards.push(not(path(double_slash())));
    }
    guards
}

/// A group of consecutive permissions that all allow or all deny. It holds one Envoy matcher, which
/// matches a request if any of the permissions does.
enum Run {
    Deny(Principal),
    /// Allows the matching requests, or all requests if the matcher is `None`.
    Allow(Option<Principal>),
}

impl Run {
    fn of(permissions: &[entry::Permission]) -> Run {
        let denies = permissions.iter().any(entry::Permission::denies);
        let forms = permissions.iter().flat_map(normal_forms);
        let matches = any_of(forms.map(|form| request_matcher(&form, denies)).collect());
        if denies {
            Run::Deny(matches)
        } else {
            Run::Allow(Some(matches))
        }
    }
}

/// Translates ordered groups of permissions (`runs`), of which the first match wins, into Envoy
/// matchers. A request is allowed if it satisfies any one of the returned matchers. `required`
/// holds extra conditions that every allowed request must meet.
///
/// For example, the runs "deny A, allow B, deny C, allow D" give the two matchers "not A and B" and
/// "not A and not C and D".
fn allowed(runs: &[Run], mut required: Vec<Principal>) -> Vec<Principal> {
    if runs.len() > FLAT_RUNS_MAX {
        let alternatives = allowed_by_halves(runs);
        if required.is_empty() {
            return alternatives;
        }
        required.push(any_of(alternatives));
        return vec![all(required)];
    }
    allowed_flat(runs, required)
}

/// Returns one Envoy matcher for each allowing `Run`, a group of consecutive HTTP permissions with
/// the same action. The matcher also requires the conditions in `required`, and that no earlier
/// group denies the request.
///
/// Each matcher repeats all earlier denials, so the result would grow too large for a long list.
fn allowed_flat(runs: &[Run], mut required: Vec<Principal>) -> Vec<Principal> {
    let mut alternatives = Vec::new();
    for run in runs {
        match run {
            Run::Deny(matches) => required.push(not(matches.clone())),
            Run::Allow(matches) => {
                let conditions = [&required, matches.as_slice()].concat();
                alternatives.push(all(conditions));
            }
        }
    }
    alternatives
}

/// Translates a long list of permissions in two halves, so that the denials of the first half are
/// repeated only once for the whole second half.
///
/// A request is allowed if the first half allows it, or if the first half does not deny it and the
/// second half allows it.
fn allowed_by_halves(runs: &[Run]) -> Vec<Principal> {
    let (first, second) = runs.split_at(runs.len() / 2);
    let mut second_half: Vec<Principal> = first
        .iter()
        .filter_map(|run| match run {
            Run::Deny(matches) => Some(not(matches.clone())),
            Run::Allow(_) => None,
        })
        .collect();
    second_half.push(any_of(allowed(second, Vec::new())));
    let mut alternatives = allowed(first, Vec::new());
    alternatives.push(all(second_half));
    alternatives
}

/// Translates the condition of one HTTP permission in an intention.
///
/// A caller must not be able to evade a permission that `denies`. Its matcher therefore also covers
/// equivalent paths, such as `//admin` for `/admin`, and tests each value of a repeated header.
fn request_matcher(condition: &RequestCondition, denies: bool) -> Principal {
    let paths = matchers::text(&condition.path).map(|matcher| {
        path(if denies {
            with_other_readings(&matcher)
        } else {
            matcher
        })
    });
    let headers = matchers::headers(condition).into_iter().map(|header| {
        message!(Principal {
            header: if denies {
                with_each_value(header)
            } else {
                header
            }
        })
    });
    let mut conditions: Vec<Principal> = headers.chain(paths).collect();
    // A pattern such as `/[^/]+[.]css` allows paths by how they end. A caller could append that
    // ending to a forbidden path, as in `/admin;.css` or `/admin%2F.css`, and the application may
    // read this as a request for `/admin` or something below it. So such a pattern must not allow
    // paths that contain `;` or an encoded separator.
    if !denies && constrains_suffix(&condition.path.test) {
        conditions.push(not(path(hidden_separators())));
    }
    all(conditions)
}

/// Returns true if `test` is a regular expression that restricts how a path may end, such as
/// `/[^/]+[.]css`.
///
/// An expression accepts any ending if its last part is `.*` or `.+`. That part may be inside an
/// optional group or before an anchor, as in `/api(/.*)?$`, so trailing `$`, `)` and `?` are
/// ignored.
fn constrains_suffix(test: &TextTest) -> bool {
    let TextTest::Regex(pattern) = test else {
        return false;
    };
    let pattern = pattern.trim_end_matches(['$', ')', '?']);
    let accepts_any_end = pattern.is_empty() || pattern.ends_with(".*") || pattern.ends_with(".+");
    !accepts_any_end
}

fn path(path: StringMatcher) -> Principal {
    message!(Principal {
        url_path: message!(PathMatcher { path })
    })
}

fn all(ids: Vec<Principal>) -> Principal {
    if ids.is_empty() {
        message!(Principal { any: true })
    } else {
        message!(Principal {
            and_ids: Principals { ids }
        })
    }
}

fn any_of(ids: Vec<Principal>) -> Principal {
    message!(Principal {
        or_ids: Principals { ids }
    })
}

fn not(id: Principal) -> Principal {
    message!(Principal {
        not_id: Box::new(id)
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn holds(principal: &Principal) -> bool {
        principal.any
            || principal
                .and_ids
                .as_ref()
                .is_some_and(|all| all.ids.iter().all(holds))
            || principal
                .or_ids
                .as_ref()
                .is_some_and(|any| any.ids.iter().any(holds))
            || principal.not_id.as_ref().is_some_and(|inner| !holds(inner))
    }

    /// Runs that allow and deny in turn. Only those at these positions match.
    fn runs(count: usize, matching: &[usize]) -> Vec<Run> {
        let run = |position: usize| {
            let matches = message!(Principal {
                any: matching.contains(&position)
            });
            if position.is_multiple_of(2) {
                Run::Allow(Some(matches))
            } else {
                Run::Deny(matches)
            }
        };
        (0..count).map(run).collect()
    }

    #[test]
    fn the_first_of_many_permissions_decides() {
        for (first, second) in (0..=70).flat_map(|first| (first..=70).map(move |n| (first, n))) {
            let is_allowed =
                |conditions| holds(&any_of(allowed(&runs(70, &[first, second]), conditions)));
            assert_eq!(
                is_allowed(vec![all(Vec::new())]),
                first < 70 && first % 2 == 0
            );
            assert!(!is_allowed(vec![Principal::default()]));
        }
    }

    #[test]
    fn the_size_of_a_policy_does_not_grow_with_the_square_of_its_permissions() {
        assert!(any_of(allowed(&runs(4000, &[]), Vec::new())).encoded_len() < 200_000);
    }
}
