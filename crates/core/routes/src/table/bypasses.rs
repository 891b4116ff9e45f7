//! Warns about a TCP route from tags that takes a host from a protected HTTP route. The TCP route
//! gets the whole connection, so the requests in it pass no login and no allow list.
//!
//! Two different host patterns are not compared, since nothing cheap tells whether they overlap.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use tribune_balancer_core::matcher::host;
use tribune_sorted::SortedSet;

use super::https_hosts::EVERY_NAME;
use super::{Entry, Table};
use crate::model::{Condition, Connection, Effect, Problem, Request, Route, Step, Warning};
use crate::settings::Listener;

/// The hosts of the protected HTTP routes on one listener.
#[derive(Default)]
struct ProtectedHosts<'a> {
    names: BTreeSet<&'a str>,
    /// Wildcards and regular expressions.
    patterns: SortedSet<&'a Condition>,
    /// The services with a protected route that names no host. Only a TCP route of the same
    /// service counts as a way around such a route.
    hostless_services: BTreeSet<&'a str>,
}

pub(super) fn warnings(table: &Table) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for listener in &table.settings.listeners {
        if listener.has_tls && !listener.is_tcp {
            warnings.extend(warnings_on(listener, table));
        }
    }
    warnings
}

fn warnings_on(listener: &Listener, table: &Table) -> Vec<Warning> {
    let mut protected = ProtectedHosts::default();
    let mut tcp_entries: Vec<&Entry> = Vec::new();
    for entry in table.entries() {
        let route = &entry.route;
        if !route.is_on(&listener.name) || !listener.carries(route.transport) {
            continue;
        }
        if route.transport.is_tcp() {
            tcp_entries.push(entry);
        } else if is_protected(route) && !entry.circumstances.lacks_listener {
            protected.add(route);
        }
    }

    let mut warnings = Vec::new();
    for tcp in tcp_entries {
        let Some(service) = tcp.route.origin.service() else {
            continue;
        };
        for name in protected.shared_with(&tcp.route, service) {
            if !table.yields_to_requests(tcp, &handshake(&listener.name, &name)) {
                let problem = Problem::BypassesProtection(name);
                warnings.push(tcp.route.warning(problem, Effect::Served));
            }
        }
    }
    warnings
}

impl<'a> ProtectedHosts<'a> {
    fn add(&mut self, route: &'a Route) {
        let tests = host_tests(route);
        if tests.is_empty() {
            self.hostless_services.extend(route.origin.service());
        }
        for test in tests {
            match whole_name(test) {
                Some(name) => self.names.insert(name),
                None => self.patterns.insert(test),
            };
        }
    }

    /// Returns the names and the patterns of a TCP route that a protected route has too.
    fn shared_with(&self, tcp: &Route, service: &str) -> Vec<String> {
        let protects_every_host = self.hostless_services.contains(service);
        let tests = host_tests(tcp);
        if tests.is_empty() && (protects_every_host || !self.patterns.is_empty()) {
            return vec![EVERY_NAME.to_owned()];
        }
        let shared = tests
            .into_iter()
            .filter(|test| protects_every_host || self.contains(test));
        shared.map(host_text).collect()
    }

    /// A pattern is not compared with whole names, because its TCP route yields to them.
    fn contains(&self, test: &Condition) -> bool {
        let Some(name) = whole_name(test) else {
            return self.patterns.contains(test);
        };
        let request = handshake("", name);
        self.names.contains(name)
            || self
                .patterns
                .iter()
                .any(|pattern| pattern.matches(&request))
    }
}

/// A closed route counts, because it may ask for a protection that Tribune lacks.
fn is_protected(route: &Route) -> bool {
    route.is_closed()
        || route.tls.needs_client_certificate
        || route.steps.iter().any(Step::protects)
}

/// Returns the parts of a route's condition that test the host, except for the hosts that only
/// `allowed_hosts` has put there.
fn host_tests(route: &Route) -> Vec<&Condition> {
    let mut tests = Vec::new();
    let mut unvisited = vec![&route.condition];
    while let Some(condition) = unvisited.pop() {
        match condition {
            Condition::Host(name) if route.tls.implied_hosts.contains(name) => {}
            Condition::Host(_) | Condition::HostRegex(_) => tests.push(condition),
            Condition::All(parts) | Condition::Any(parts) => unvisited.extend(parts),
            _ => {}
        }
    }
    tests
}

fn whole_name(test: &Condition) -> Option<&str> {
    match test {
        Condition::Host(name) if !name.contains('*') => Some(host::name(name)),
        _ => None,
    }
}

fn host_text(test: &Condition) -> String {
    match test {
        Condition::Host(name) => host::name(name).to_owned(),
        Condition::HostRegex(pattern) => pattern.to_string(),
        other => other.to_string(),
    }
}

/// Returns what conditions see of a handshake for this name.
fn handshake<'a>(listener: &'a str, name: &'a str) -> Request<'a> {
    let client = Ipv4Addr::UNSPECIFIED.into();
    Request::from(Connection {
        listener,
        server_name: Some(name),
        client,
    })
}
