//! The hosts that a TCP route from tags may not take on a listener for HTTPS, because a Traefik
//! router serves them. The TCP route would get the whole connection, and so bypass the middlewares.
//!
//! Source: the behaviour of Traefik 3.7.1, recorded in `testdata/tags`.

use std::sync::Arc;

use tribune_balancer_core::matcher::host;

use super::Entry;
use super::maps::ArcMap;
use super::usage::add;
use crate::model::{Condition, Effect, Origin, Problem, Route, Step, Transport, Warning};
use crate::settings::Settings;

/// Counts the routers by listener and host. An empty name stands for all listeners, or for a rule
/// that names no host.
#[derive(Clone, Default)]
pub(super) struct HttpsHosts(ArcMap<String, ArcMap<String, isize>>);

impl HttpsHosts {
    /// `step` is 1 for a route that is added, and -1 for one that is removed.
    pub fn count(&mut self, entry: &Entry, step: isize) {
        if !reserves_its_hosts(entry) {
            return;
        }
        let listeners = entry.route.listeners.iter().map(String::as_str).collect();
        for listener in or_unnamed(listeners) {
            let mut hosts = self.0.take(listener);
            for name in or_unnamed(written_hosts(&entry.route)) {
                add(&mut hosts, &name.to_owned(), step);
            }
            if !hosts.is_empty() {
                self.0.insert(listener.to_owned(), Arc::new(hosts));
            }
        }
    }

    /// True if a TCP route may not take this name, which is in lower case. A router that names no
    /// host comes only before a TCP route that takes every name.
    pub fn is_reserved_for_http(&self, tcp: &Route, listener: &str, name: &str) -> bool {
        let has = |pattern: &str| {
            let is_on = |listener: &str| {
                self.0
                    .get(listener)
                    .is_some_and(|hosts| hosts.contains_key(pattern))
            };
            is_on(listener) || is_on(UNNAMED)
        };
        let has_wildcard = name
            .split_once('.')
            .is_some_and(|(_, parent)| has(&format!("*.{parent}")));
        let takes_every_name = written_hosts(tcp).is_empty() && !has_host_regex(&tcp.condition);
        has_wildcard || (name != UNNAMED && has(name)) || (takes_every_name && has(UNNAMED))
    }

    /// Warns about a TCP route from tags that loses one of the hosts that it names.
    pub fn warning(&self, route: &Route, settings: &Settings) -> Option<Warning> {
        if !route.transport.is_tcp() || route.origin.service().is_none() {
            return None;
        }
        let mut names = written_hosts(route);
        if names.is_empty() {
            // No router names this host, so only a router without hosts can reserve it.
            names.push(EVERY_NAME);
        }
        let lost = (settings.listeners.iter())
            .filter(|listener| !listener.is_tcp && listener.carries(route.transport))
            .filter(|listener| route.is_on(&listener.name))
            .find_map(|listener| {
                names
                    .iter()
                    .find(|name| self.is_reserved_for_http(route, &listener.name, name))
            })?;
        Some(route.warning(
            Problem::HostOfHttpRouter((*lost).to_owned()),
            Effect::Served,
        ))
    }
}

/// Traefik also gives HTTPS to a router without `tls` if its entry point has `http.tls`. Tags do
/// not show that setting, so such a router reserves its hosts if it protects them.
fn reserves_its_hosts(
    Entry {
        route,
        circumstances,
        ..
    }: &Entry,
) -> bool {
    let is_router = matches!(route.origin, Origin::Traefik { .. }) && !route.transport.is_tcp();
    if !is_router || circumstances.lacks_listener {
        return false;
    }
    let protects = route.is_closed() || route.steps.iter().any(Step::protects);
    protects || (route.transport == Transport::Https && !circumstances.is_down)
}

fn written_hosts(route: &Route) -> Vec<&str> {
    let mut names = route.condition.named_hosts();
    names.retain(|name| {
        !route
            .tls
            .implied_hosts
            .iter()
            .any(|implied| implied == name)
    });
    names.into_iter().map(host::name).collect()
}

fn has_host_regex(condition: &Condition) -> bool {
    match condition {
        Condition::HostRegex(_) => true,
        Condition::All(parts) | Condition::Any(parts) => parts.iter().any(has_host_regex),
        _ => false,
    }
}

fn or_unnamed(names: Vec<&str>) -> Vec<&str> {
    if names.is_empty() {
        vec![UNNAMED]
    } else {
        names
    }
}

/// How Traefik's `HostSNI` spells a route that takes every name.
pub(super) const EVERY_NAME: &str = "*";
const UNNAMED: &str = "";
