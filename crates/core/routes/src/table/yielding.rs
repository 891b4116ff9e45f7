//! The three cases in which the first route that matches leaves a request to a later one: it has no
//! healthy instance, it is a router without `tls` that hides one with it, or it is for a listener
//! that the balancer lacks. Any other route pays only for a look at its [`Precedence`].
//! Invariant: a protected path of a service that is down does not become open at another service.

use std::sync::Arc;

use tribune_balancer_core::matcher::host;
use tribune_sorted::SortedMap;

use super::Entry;
use super::guards::{has_guards_of, has_shared_guards, is_guarded, is_guarded_like};
use super::index::Index;
use crate::model::{Condition, Origin, Priority, Request, Route, Step, Transport};
use crate::settings::Settings;

/// Why a route may have to yield, and to which it need not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Precedence {
    /// True if no healthy instance declares it.
    pub is_down: bool,
    /// True for a router without `tls` whose priority is above that of a `tls` router next to it.
    pub hides_tls_router: bool,
    /// True if it is closed because the balancer has none of its listeners.
    pub is_unplaced: bool,
    /// The services that declare the same route, but have no healthy instance for it.
    pub replaced: Vec<String>,
    /// The routers that other services declare for the same requests, unless they are replaced.
    pub peers: Vec<Route>,
}

/// The lowest priorities among the routers with `tls` of one service.
#[derive(Default)]
pub(super) struct TlsRouters {
    by_host: SortedMap<String, Priority>,
    of_patterns: Option<Priority>,
    of_all: Option<Priority>,
}

type Test<'a> = &'a dyn Fn(&Entry) -> bool;

/// The route that gets a request, among those that the test accepts.
pub(super) fn find<'a>(
    index: &'a Index,
    request: &Request<'_>,
    accepts: impl Fn(&Entry) -> bool,
) -> Option<&'a Arc<Entry>> {
    let first = index.find(request.host, request.path, &accepts)?;
    let Precedence {
        is_down,
        hides_tls_router,
        is_unplaced,
        ..
    } = first.precedence;
    if is_down || hides_tls_router || is_unplaced {
        find_again(index, request, &accepts)
    } else {
        Some(first)
    }
}

#[cold]
fn find_again<'a>(
    index: &'a Index,
    request: &Request<'_>,
    accepts: Test<'_>,
) -> Option<&'a Arc<Entry>> {
    let mut matching = index.find_all(request.host, request.path, accepts);
    // If a route names this listener, the unknown name stands for another one.
    if matching
        .iter()
        .any(|entry| !entry.route.listeners.is_empty())
    {
        matching.retain(|entry| !entry.precedence.is_unplaced);
    }
    let best = |test: Test<'_>| matching.iter().copied().find(|entry| test(entry));
    let chosen = |test: Test<'_>| {
        let first = best(test)?;
        if !(request.is_tls && first.precedence.hides_tls_router) {
            return Some(first);
        }
        for_https(|more| best(&|entry| test(entry) && more(entry)))
    };
    let first = chosen(&|_| true)?;
    if !matching.iter().any(|entry| entry.precedence.is_down) {
        return Some(first);
    }
    // A route that is down can keep a request, but has no say in which healthy one gets it.
    let healthy = chosen(&|entry| !entry.precedence.is_down);
    if !first.precedence.is_down {
        return healthy;
    }
    healthy
        .filter(|healthy| may_take_over(healthy, first, request.host, best))
        .or(Some(first))
}

/// The route of a request with TLS. `find` returns the best of its routes that pass a test.
fn for_https<'a>(find: impl Fn(Test<'_>) -> Option<&'a Arc<Entry>>) -> Option<&'a Arc<Entry>> {
    let winner = tls_first(&find)?;
    if winner.route.is_closed() {
        return Some(winner);
    }
    // Other services have a say in which service gets it, but must not weaken its protection.
    let alone = |service: &str| {
        tls_first(|test| find(&|entry| test(entry) && services(entry).any(|own| own == service)))
    };
    let origin = winner.route.origin.service();
    let pooled = winner
        .route
        .action
        .backends()
        .map(|key| key.service.as_str());
    let owners = origin
        .into_iter()
        .chain(pooled.filter(|service| Some(*service) != origin));
    owners
        .filter_map(alone)
        .find(|own| !protects_like(winner, &own.route))
        .or(Some(winner))
}

/// Lets a `tls` router come before one without. Where the first route hides none of its own
/// services, no other service gets its requests.
fn tls_first<'a>(find: impl Fn(Test<'_>) -> Option<&'a Arc<Entry>>) -> Option<&'a Arc<Entry>> {
    let first = find(&|_| true)?;
    let is_own = |service: &str| services(first).any(|own| own == service);
    let is_hidden = |entry: &Entry| is_tls_router(&entry.route) && services(entry).any(is_own);
    if !first.precedence.hides_tls_router || find(&is_hidden).is_none() {
        return Some(first);
    }
    let secure = find(&|entry| is_tls_router(&entry.route))?;
    let excepts_others = is_exception(&first.route) && is_guarded_like(&secure.route, &first.route);
    find(&|Entry {
               id,
               route,
               precedence,
               ..
           }| {
        let own = declared(secure).find(|own| own.origin.service() == route.origin.service());
        let yields =
            precedence.hides_tls_router && comes_before(own.unwrap_or(&secure.route), route);
        let is_excepted = excepts_others && *id != first.id;
        // Traefik would choose one of these two.
        let protects = is_guarded(route) && has_shared_guards(route, [&first.route, &secure.route]);
        *id == secure.id || !is_excepted && (route.is_closed() || protects && !yields)
    })
}

/// Whether a healthy route gets a request whose first route is down. `find` returns the best of the
/// request's routes that pass a test.
fn may_take_over<'a>(
    healthy: &Entry,
    first: &Entry,
    host: &str,
    find: impl Fn(Test<'_>) -> Option<&'a Arc<Entry>>,
) -> bool {
    let is_alike =
        |down: &Route| has_same_rule(healthy, down, host) || protects_like(healthy, down);
    if !is_alike(&first.route) || healthy.route.origin.service().is_none() {
        return false;
    }
    let is_replaced = |down: &Route| find(&|entry| has_same_rule(entry, down, host)).is_some();
    let has_successor = |down: &Route| is_replaced(down) || stands_in_for(healthy, down);
    let has_first_rule = has_same_rule(healthy, &first.route, host);
    let yields = |down: &Route| match down.origin.service() == first.route.origin.service() {
        // Its own service would not have given it this request either.
        true => has_first_rule && !is_guarded(down) || has_successor(down),
        false => {
            let own_first = find(&|entry| entry.route.origin.service() == down.origin.service());
            own_first.is_some_and(|own| is_alike(&own.route)) && has_successor(down)
        }
    };
    let staying = find(&|entry| entry.precedence.is_down && !yields(&entry.route));
    yields(&first.route) && staying.is_none_or(|down| down.rank() >= healthy.rank())
}

impl TlsRouters {
    pub fn add(&mut self, route: &Route) {
        if !is_tls_router(route) {
            return;
        }
        let priority = Some(route.priority);
        self.of_all = self.of_all.max(priority);
        let Some(hosts) = whole_hosts(&route.condition) else {
            self.of_patterns = self.of_patterns.max(priority);
            return;
        };
        for name in hosts {
            let lowest = self
                .by_host
                .entry(name.to_owned())
                .or_insert(route.priority);
            *lowest = route.priority.max(*lowest);
        }
    }

    /// A router that names only listeners for HTTPS is meant for them, so its priority counts.
    pub fn are_hidden_by(&self, route: &Route, settings: &Settings) -> bool {
        let is_on = |has_tls: bool| {
            let mut listeners = settings
                .listeners
                .iter()
                .filter(|listener| !listener.is_tcp);
            listeners.any(|listener| listener.has_tls == has_tls && route.is_on(&listener.name))
        };
        let lowest = || match whole_hosts(&route.condition) {
            Some(hosts) => {
                let named = hosts
                    .into_iter()
                    .filter_map(|name| self.by_host.get(name).copied());
                named.max().max(self.of_patterns)
            }
            None => self.of_all,
        };
        matches!(route.origin, Origin::Traefik { .. })
            && route.transport == Transport::HttpOrHttps
            && !route.is_closed()
            && is_on(true)
            && (route.listeners.is_empty() || is_on(false))
            && lowest().is_some_and(|lowest| route.priority < lowest)
    }
}

/// True for a router that takes a path from later ones on purpose, such as an open webhook.
fn is_exception(route: &Route) -> bool {
    needs_path(&route.condition)
        && !route
            .steps
            .iter()
            .any(|step| matches!(step, Step::Redirect(_)))
}

/// True if it matches only paths that it names.
fn needs_path(condition: &Condition) -> bool {
    match condition {
        Condition::Path(_) => true,
        Condition::All(parts) => parts.iter().any(needs_path),
        Condition::Any(parts) => parts.iter().all(needs_path),
        _ => false,
    }
}

fn services(entry: &Entry) -> impl Iterator<Item = &str> {
    declared(entry).filter_map(|route| route.origin.service())
}

fn declared(entry: &Entry) -> impl Iterator<Item = &Route> {
    [&entry.route].into_iter().chain(&entry.precedence.peers)
}

/// True for a healthy route from tags with the same rule.
fn has_same_rule(entry: &Entry, down: &Route, host: &str) -> bool {
    !entry.precedence.is_down
        && entry.route.origin.service().is_some()
        && is_same_for(host, &entry.route.condition, &down.condition)
}

/// Without the same rule, a service must share a less specific route, and protect that as well.
fn stands_in_for(healthy: &Entry, down: &Route) -> bool {
    let is_owner = |service: &String| down.origin.service() == Some(service);
    healthy.precedence.replaced.iter().any(is_owner) && protects_like(healthy, down)
}

fn protects_like(entry: &Entry, other: &Route) -> bool {
    !other.is_closed() && is_guarded_like(&entry.route, other)
}

/// Traefik gives HTTPS to a router without `tls` only if the entry point has `http.tls`. Tags do
/// not tell, so that router keeps a request only if it protects it better.
fn comes_before(secure: &Route, plain: &Route) -> bool {
    secure.is_closed() || has_guards_of(secure, plain) || !is_guarded_like(plain, secure)
}

/// True if two conditions are equal, or both name this host and differ only in further hosts.
fn is_same_for(host: &str, one: &Condition, other: &Condition) -> bool {
    let names_host = |condition: &Condition| {
        let lists = conjuncts(condition)
            .iter()
            .filter(|part| is_host_list(part));
        lists.flat_map(alternatives).any(|part| match part {
            Condition::Host(name) => name.eq_ignore_ascii_case(host::name(host)),
            _ => false,
        })
    };
    let [rest, other_rest] =
        [one, other].map(|all| conjuncts(all).iter().filter(|part| !is_host_list(part)));
    one == other || names_host(one) && names_host(other) && rest.eq(other_rest)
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

fn is_host_list(condition: &Condition) -> bool {
    alternatives(condition)
        .iter()
        .all(|part| matches!(part, Condition::Host(_)))
}

/// None if it may match other hosts too.
pub(super) fn whole_hosts(condition: &Condition) -> Option<Vec<&str>> {
    let hosts = condition.named_hosts();
    (condition.is_bound_to_hosts() && !hosts.iter().any(|name| name.contains('*'))).then_some(hosts)
}

fn is_tls_router(route: &Route) -> bool {
    route.transport == Transport::Https && matches!(route.origin, Origin::Traefik { .. })
}
