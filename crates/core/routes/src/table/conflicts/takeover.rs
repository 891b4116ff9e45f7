//! Chooses among the routes that match a request. The route with the best rank gets the request.
//!
//! If that route is closed or down, the next working route gets the request on two conditions:
//!
//! - The failed service is *replaced*: another service has a working route with the same rule as
//!   one of its matching routes.
//! - The next route restricts access in the same ways as the failed one, or has the same rule.

use std::sync::Arc;

use tribune_balancer_core::matcher::host;
use tribune_sorted::{SortedMap, SortedSet};

use super::protections::{Protections, has_restriction_kinds_of};
use super::tls_preference::is_router_without_tls;
use crate::model::{Condition, Priority, Request};
use crate::table::{Entry, Index};

/// Returns the route that gets a request, among those that `matches` accepts.
pub(in crate::table) fn find<'a>(
    index: &'a Index,
    request: &Request<'_>,
    matches: impl Fn(&Entry) -> bool,
) -> Option<&'a Arc<Entry>> {
    let first = index.find(request.host, request.path, &matches)?;
    let may_yield = request.is_tls && first.circumstances.tls_preference.is_some();
    if can_serve(first) && !may_yield {
        return Some(first);
    }
    find_among_all(index, request, &matches)
}

#[cold]
fn find_among_all<'a>(
    index: &'a Index,
    request: &Request<'_>,
    matches: &dyn Fn(&Entry) -> bool,
) -> Option<&'a Arc<Entry>> {
    let matching = without_other_listeners(&index.find_all(request.host, request.path, matches));
    let competing = without_plain_http_routers(&matching, request);
    let first = competing.first().copied()?;
    let Some(next) = competing.iter().copied().find(|entry| can_serve(entry)) else {
        return Some(first);
    };

    // The best route of each service that would lose the request to `next`.
    let mut passed_over = SortedMap::new();
    for entry in competing.iter().take_while(|entry| !can_serve(entry)) {
        let is_for_other_listener =
            entry.circumstances.lacks_listener && has_explicit_listeners(next);
        for service in declarers(entry) {
            if leads_to(next, service) {
                return Some(first);
            }
            if !is_for_other_listener {
                passed_over.entry(service).or_insert(&entry.route);
            }
        }
    }
    let may_take_over = passed_over.iter().all(|(service, route)| {
        let stays_protected = has_restriction_kinds_of(&next.route, route)
            || is_same_rule(&next.route.condition, &route.condition, request.host);
        stays_protected && is_replaced(service, &matching, request.host)
    });
    Some(if may_take_over { next } else { first })
}

/// Removes the routes that are meant for another balancer. If a service names this listener in one
/// route, then an unknown listener name in another of its routes must belong to another balancer.
fn without_other_listeners<'a>(matching: &[&'a Arc<Entry>]) -> Vec<&'a Arc<Entry>> {
    let placed = matching
        .iter()
        .filter(|entry| has_explicit_listeners(entry));
    let placed_services: SortedSet<&str> = placed.flat_map(|entry| declarers(entry)).collect();
    let is_for_other_listener = |entry: &Entry| {
        entry.circumstances.lacks_listener
            && declarers(entry).all(|service| placed_services.contains(service))
    };
    let all = matching.iter().copied();
    all.filter(|entry| !is_for_other_listener(entry)).collect()
}

/// Removes the routers without `tls` whose version prefers its router with `tls`. The unprotected
/// routers without `tls` that rank below one of them go too, so that they do not catch the request.
fn without_plain_http_routers<'a>(
    matching: &[&'a Arc<Entry>],
    request: &Request<'_>,
) -> Vec<&'a Arc<Entry>> {
    let mut competing = Vec::new();
    let mut first_skipped_priority: Option<Priority> = None;
    for &entry in matching {
        let route = &entry.route;
        let tls_preference = entry.circumstances.tls_preference.as_ref();
        if tls_preference.is_some_and(|preference| !preference.permits(route, request)) {
            if can_serve(entry) {
                first_skipped_priority.get_or_insert(route.priority);
            }
            continue;
        }
        let ranks_below_skipped =
            first_skipped_priority.is_some_and(|priority| priority.outranks(route.priority));
        let is_unprotected = Protections::of(route).is_empty() && !route.is_closed();
        if !(ranks_below_skipped && is_router_without_tls(route) && is_unprotected) {
            competing.push(entry);
        }
    }
    competing
}

fn has_explicit_listeners(entry: &Entry) -> bool {
    !entry.route.listeners.is_empty()
}

/// True if another service has a working route with the same rule as one of this service's routes.
fn is_replaced(service: &str, matching: &[&Arc<Entry>], host: &str) -> bool {
    let is_own = |entry: &&&Arc<Entry>| declarers(entry).any(|declarer| declarer == service);
    let is_working_rival = |entry: &&&Arc<Entry>| {
        let is_from_tags = entry.route.origin.service().is_some();
        is_from_tags && can_serve(entry) && !leads_to(entry, service)
    };
    matching.iter().filter(is_working_rival).any(|rival| {
        let mut own = matching.iter().filter(is_own);
        own.any(|own| is_same_rule(&own.route.condition, &rival.route.condition, host))
    })
}

fn can_serve(entry: &Entry) -> bool {
    !entry.circumstances.is_down && !entry.route.is_closed()
}

/// Returns the services whose tags declare a route.
fn declarers(entry: &Entry) -> impl Iterator<Item = &str> {
    let others = entry
        .circumstances
        .other_services
        .iter()
        .map(String::as_str);
    entry.route.origin.service().into_iter().chain(others)
}

fn leads_to(entry: &Entry, service: &str) -> bool {
    let route = &entry.route;
    route.origin.service() == Some(service)
        || route.action.backends().any(|key| key.service == service)
}

/// True if two conditions are equal, or if both name this host and differ only in further hosts.
fn is_same_rule(one: &Condition, other: &Condition, host: &str) -> bool {
    if one == other {
        return true;
    }
    names_host(one, host) && names_host(other, host) && other_tests(one).eq(other_tests(other))
}

fn names_host(condition: &Condition, host: &str) -> bool {
    let host_lists = conjuncts(condition)
        .iter()
        .filter(|part| is_host_list(part));
    host_lists.flat_map(alternatives).any(|part| match part {
        Condition::Host(name) => name.eq_ignore_ascii_case(host::name(host)),
        _ => false,
    })
}

/// Returns what a condition demands apart from a host name.
fn other_tests(condition: &Condition) -> impl Iterator<Item = &Condition> {
    let parts = conjuncts(condition).iter();
    parts.filter(|part| !is_host_list(part))
}

fn is_host_list(condition: &Condition) -> bool {
    let mut parts = alternatives(condition).iter();
    parts.all(|part| matches!(part, Condition::Host(_)))
}

fn conjuncts(condition: &Condition) -> &[Condition] {
    match condition {
        Condition::All(parts) => parts,
        only => std::slice::from_ref(only),
    }
}

fn alternatives(condition: &Condition) -> &[Condition] {
    match condition {
        Condition::Any(parts) => parts,
        only => std::slice::from_ref(only),
    }
}
