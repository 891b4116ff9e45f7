//! Translates intentions into Envoy's RBAC policies. Intentions are ordered and policies are not,
//! so each policy explicitly excludes what earlier intentions match.

use std::collections::BTreeSet;

use tribune_mesh_model::condition::{RequestCondition, TextTest};
use tribune_mesh_model::plan::{Rule, Site};
use tribune_mesh_model::{WILDCARD, entry};
use tribune_mesh_rules::intention::normal_forms;
use tribune_mesh_rules::request::RequestMatch;

use super::spellings::{
    double_slash, hidden_dots, hidden_separators, with_each_value, with_other_readings,
};
use super::{matchers, tls};
use crate::messages::{Permission, Principal, Principals, Rbac, StringMatcher, message};

/// Consecutive permissions of an intention with the same action (allow or deny) form a run. Up to
/// this many runs are translated into one flat list of matchers, and longer lists are split into
/// nested halves. The limit is more than a person would write for one caller.
const FLAT_RUNS_MAX: usize = 16;

/// Translates the intentions of one service into Envoy RBAC policies. Envoy allows a call only if
/// one of these policies matches it.
pub(super) fn rules(site: &Site, trust_domain: &str) -> Rbac {
    let caller = |service| {
        let principal_name = tls::identity(trust_domain, None, service);
        message!(Principal {
            authenticated: message!(Authenticated { principal_name })
        })
    };
    let mut policies = Vec::new();
    let mut named = BTreeSet::new();
    for rule in &site.intentions {
        let callers = if rule.source == WILDCARD {
            let mut conditions: Vec<Principal> =
                named.iter().map(|name| not(caller(Some(*name)))).collect();
            conditions.push(caller(None));
            all(conditions)
        } else {
            // Only the first rule for each source applies.
            let is_first = named.insert(&*rule.source);
            if !is_first {
                continue;
            }
            caller(Some(&*rule.source))
        };
        if let Some(requests) = allowed_requests(rule, site.protocol.is_http()) {
            let principals = [all(vec![callers, requests])];
            let value = message!(Policy {
                principals,
                permissions: [Permission { any: true }]
            });
            policies.push(message!(NamedPolicy {
                key: &rule.name,
                value
            }));
        }
        if rule.source == WILDCARD {
            break;
        }
    }
    Rbac { policies }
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

/// Returns a matcher for the requests that a rule allows, or `None` if the rule allows nothing or
/// cannot be applied.
fn allowed_requests(
    Rule {
        allows,
        permissions,
        ..
    }: &Rule,
    is_http: bool,
) -> Option<Principal> {
    let conditions: Vec<_> = permissions
        .iter()
        .map(entry::Permission::condition)
        .collect();
    if conditions
        .iter()
        .any(|condition| !is_http || RequestMatch::check(condition).is_err())
    {
        return None;
    }

    let mut not_denied = Vec::new();
    if conditions
        .iter()
        .any(|condition| condition.path.test != TextTest::Present)
    {
        not_denied.push(not(path(hidden_dots())));
    }
    // A deny rule on the `:path` header matches only the exact spelling, so a caller could bypass
    // it with `//admin` instead of `/admin`. If there is such a rule, refuse all paths with a
    // double slash.
    let denying = permissions
        .iter()
        .zip(&conditions)
        .filter(|(permission, _)| permission.denies());
    if denying
        .flat_map(|(_, condition)| &condition.headers)
        .any(|header| header.name == ":path")
    {
        not_denied.push(not(path(double_slash())));
    }

    let mut runs: Vec<Run> = permissions
        .chunk_by(|one, next| one.denies() == next.denies())
        .map(Run::of)
        .collect();
    if *allows {
        runs.push(Run::Allow(None));
    }
    let allowed = allowed(&runs, not_denied);
    if allowed.is_empty() {
        return None;
    }
    Some(any(allowed))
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
        let matches = any(forms.map(|form| requests(&form, denies)).collect());
        if denies {
            Run::Deny(matches)
        } else {
            Run::Allow(Some(matches))
        }
    }
}

/// Translates an ordered list of allow and deny rules (`runs`) into Envoy matchers. A request
/// matches at least one of the returned matchers if it meets all `conditions` and the first rule
/// that applies to it is an allow.
fn allowed(runs: &[Run], mut conditions: Vec<Principal>) -> Vec<Principal> {
    // The matcher for each allow rule must repeat all earlier deny rules, so the output grows
    // quadratically. To avoid that, split a long list in halves: the denies of the first half are
    // then repeated only once for the whole second half.
    if runs.len() > FLAT_RUNS_MAX {
        let (first, second) = runs.split_at(runs.len() / 2);
        let not_denied = first.iter().filter_map(|run| match run {
            Run::Deny(matches) => Some(not(matches.clone())),
            Run::Allow(_) => None,
        });
        let by_second = all(not_denied
            .chain([any(allowed(second, Vec::new()))])
            .collect());
        let mut either = allowed(first, Vec::new());
        either.push(by_second);
        if conditions.is_empty() {
            return either;
        }
        conditions.push(any(either));
        return vec![all(conditions)];
    }
    let mut found = Vec::new();
    for run in runs {
        match run {
            Run::Deny(matches) => conditions.push(not(matches.clone())),
            Run::Allow(matches) => found.push(all([&conditions, matches.as_slice()].concat())),
        }
    }
    found
}

fn requests(condition: &RequestCondition, denies: bool) -> Principal {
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
    // If an allow pattern requires a specific suffix, exclude paths that contain `;` or an encoded
    // separator such as `%2F`. For example, `/[^/]+[.]css` must not allow `/admin;.css`, which an
    // application may read as `/admin`.
    let pattern = match &condition.path.test {
        TextTest::Regex(pattern) => pattern.trim_end_matches(['$', ')', '?']),
        _ => "",
    };
    let is_open =
        denies || pattern.is_empty() || pattern.ends_with(".*") || pattern.ends_with(".+");
    let mut conditions: Vec<Principal> = headers.chain(paths).collect();
    if !is_open {
        conditions.push(not(path(hidden_separators())));
    }
    all(conditions)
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

fn any(ids: Vec<Principal>) -> Principal {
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
                |conditions| holds(&any(allowed(&runs(70, &[first, second]), conditions)));
            assert_eq!(
                is_allowed(vec![all(Vec::new())]),
                first < 70 && first % 2 == 0
            );
            assert!(!is_allowed(vec![Principal::default()]));
        }
    }

    #[test]
    fn the_size_of_a_policy_does_not_grow_with_the_square_of_its_permissions() {
        assert!(any(allowed(&runs(4000, &[]), Vec::new())).encoded_len() < 200_000);
    }
}
