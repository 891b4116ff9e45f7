//! Part of the explanation of how a load balancer routes a request. The route that gets the request
//! is the winner. This file lists the other routes for the same host (the losers), each with the
//! reason why it does not get the request.
//!
//! `reason_for_losing` tries three kinds of reason, in this order:
//!
//! 1. The loser does not match the request.
//! 2. It has the better *rank* (its `Priority`, plus tie-breaks), but an exception demotes it. The
//!    entry's `circumstances` hold those exceptions. A *closed* route is one that answers 503.
//! 3. It has the worse rank.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use tribune_balancer_core::matcher::path;
use tribune_ordering::Order as _;

use super::{ROWS_MAX, RouteRow};
use crate::model::{Condition, Priority, Request, Route, Transport};
use crate::settings::Listener;
use crate::table::{Entry, Table};

/// The reason shown for a route that loses an HTTPS request to a Traefik router with the option
/// `tls`, even though that router's priority is not higher.
const TLS_COMES_FIRST: &str = "over HTTPS, a router with tls comes first";

/// A route for the request's host that does not get the request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct OtherRoute {
    pub route: RouteRow,
    /// True if this route also matches the request, but another route takes precedence.
    pub matches: bool,
    pub reason: String,
}

/// Returns the first few routes for the request's host, except `winner`. Routes that match the
/// request are listed before those that do not.
pub(super) fn of(
    table: &Table,
    request: &Request<'_>,
    listener: &Listener,
    winner: Option<&Entry>,
) -> Vec<OtherRoute> {
    let path = path::canonical(request.path);
    let request = Request {
        path: &path,
        ..*request
    };
    let matches = |route: &Route| listener.carries(route.transport) && route.matches(&request);

    let mut other_routes = Vec::new();
    for entry in table.entries() {
        let is_winner = winner.is_some_and(|winner| winner.id == entry.id);
        if !is_winner
            && is_relevant_to(listener, entry.route.transport)
            && entry.route.condition.may_match_host(request.host)
        {
            other_routes.push(entry);
        }
    }
    // Sorting is stable, so matching routes come first, and each group is in the order of rank.
    other_routes.order_by(|one, other| one.rank().cmp(&other.rank()));
    other_routes.order_by_cached_key(|entry| !matches(&entry.route));

    other_routes
        .iter()
        .take(ROWS_MAX)
        .map(|entry| OtherRoute {
            route: RouteRow::of(&entry.route),
            matches: matches(&entry.route),
            reason: reason_for_losing(entry, winner, &request),
        })
        .collect()
}

/// True if routes with this transport are worth showing for a request on this listener. For an HTTP
/// listener that includes the routes of the other scheme, such as HTTPS-only routes on port 80.
fn is_relevant_to(listener: &Listener, transport: Transport) -> bool {
    let both_are_http = !listener.is_tcp && !transport.is_tcp();
    listener.carries(transport) || both_are_http
}

fn reason_for_losing(loser: &Entry, winner: Option<&Entry>, request: &Request<'_>) -> String {
    let route = &loser.route;
    if !route.transport.accepts(request.is_tls) {
        return format!("it is only for {}", route.transport);
    }
    if !route.is_on(request.listener) {
        return format!("it is only on the listeners {}", route.listeners.join(", "));
    }
    if let Some(test) = failed_test(&route.condition, request) {
        return format!("this is not true: {test}");
    }
    if route.leads_back(request) {
        return "it would redirect the request to its own URL".to_owned();
    }

    if let Some(winner) = winner
        && has_overtaken(winner, loser)
    {
        return reason_for_being_overtaken(loser, winner);
    }
    reason_for_lower_rank(route, winner.map(|winner| &winner.route))
}

/// Explains why the route `winner` got the request, although the route `loser` normally takes
/// precedence. For example, `loser` may have no healthy instance.
fn reason_for_being_overtaken(loser: &Entry, winner: &Entry) -> String {
    if loser.circumstances.is_down {
        return "it has no healthy instance".to_owned();
    }
    if loser.circumstances.lacks_listener {
        return "it is for an unknown listener, and another route names this one".to_owned();
    }
    if loser.route.is_closed() && loser.circumstances.tls_preference.is_none() {
        return "it is closed, and another service replaces its service".to_owned();
    }
    // On HTTPS, a Traefik router with `tls` can win over a higher-ranked route. A route that
    // restricts access, or answers 503 because it is misconfigured, can in turn win over that
    // router, so that clients cannot bypass the restriction. If `winner` accepts plain HTTP, it is
    // not a router with `tls`, so give the second explanation.
    let is_tls = false;
    let winner_accepts_plain_text = winner.route.transport.accepts(is_tls);
    if winner_accepts_plain_text {
        return format!("{TLS_COMES_FIRST}, and a closed or protected route before that");
    }
    TLS_COMES_FIRST.to_owned()
}

/// True if `loser` ranks higher than `winner`, the route that got the request. That can happen, for
/// example, if `loser` has no healthy instance. The ranks are compared only if both routes are TCP
/// routes or both are HTTP routes.
fn has_overtaken(winner: &Entry, loser: &Entry) -> bool {
    // The smaller rank comes first.
    winner.route.transport.is_tcp() == loser.route.transport.is_tcp()
        && loser.rank() < winner.rank()
}

/// Returns the first part of the condition that the request does not satisfy.
fn failed_test<'a>(condition: &'a Condition, request: &Request<'_>) -> Option<&'a Condition> {
    match condition {
        Condition::All(parts) => parts.iter().find_map(|part| failed_test(part, request)),
        test => (!test.matches(request)).then_some(test),
    }
}

/// Explains why the route `loser` ranks after `winner`, when both match the request. This puts
/// `Entry::rank` into words. Routes are normally ranked by where they come from, best first:
///
/// 1. `Settings`: the load balancer's setting `routes`.
/// 2. `FabioHost`: a Fabio tag with an exact host name.
/// 3. `Traefik`: a Traefik router.
/// 4. `FabioPattern`: a Fabio tag with a wildcard host, or with no host.
/// 5. `Fallback`: the catch-all route for the load balancer's setting `service`.
fn reason_for_lower_rank(loser: &Route, winner: Option<&Route>) -> String {
    use Priority::{FabioHost, FabioPattern, Traefik};

    let Some(winner) = winner else {
        return "the request ends before any route".to_owned();
    };
    if winner.transport.is_tcp() != loser.transport.is_tcp() {
        return "a route of the other kind, TCP or HTTP, takes this host".to_owned();
    }
    if let Some(reason) = reason_from_settings(winner.priority, loser.priority) {
        return reason.to_owned();
    }
    if winner.priority == loser.priority {
        return reason_for_losing_tie(loser, winner).to_owned();
    }
    let reason = match (winner.priority, loser.priority) {
        (Traefik(Reverse(winning)), Traefik(Reverse(losing))) if winning > losing => {
            return format!("its priority {losing} is below {winning}");
        }
        (winning, losing) if are_fabio_hosts_equally_specific(winning, losing) => {
            "its path is shorter"
        }
        (FabioHost { .. }, Traefik(_)) => "a Fabio tag with a whole host name comes first",
        (Traefik(_), FabioPattern { .. }) => "a Traefik router comes first",
        // Either both routes are from Fabio tags, and the loser's host is shorter or has a
        // wildcard. Or both are TCP routes, and only the winner names a TLS server name.
        _ => "its host is less specific",
    };
    reason.to_owned()
}

/// Explains the order of two routes if the load balancer's settings decide it: the winner is from
/// the setting `routes`, or the loser is the catch-all route.
fn reason_from_settings(winning: Priority, losing: Priority) -> Option<&'static str> {
    use Priority::{Fallback, Settings};

    match (winning, losing) {
        (Settings { .. }, Settings { .. }) => Some("it comes later in the setting routes"),
        (_, Fallback) => Some("it gets only what no other route takes"),
        (Settings { .. }, _) => Some("the setting routes comes before tags"),
        _ => None,
    }
}

/// Explains why `loser` ranks after `winner`, although both routes have the same priority.
fn reason_for_losing_tie(loser: &Route, winner: &Route) -> &'static str {
    let is_traefik = matches!(winner.priority, Priority::Traefik(_));
    let only_winner_has_tls =
        winner.transport == Transport::Https && loser.transport == Transport::HttpOrHttps;
    if is_traefik && only_winner_has_tls {
        TLS_COMES_FIRST
    } else {
        "it has the same priority, and sorts later"
    }
}

/// True if both priorities come from Fabio tags whose hosts have the same length, and are either
/// both plain names or both patterns.
fn are_fabio_hosts_equally_specific(one: Priority, other: Priority) -> bool {
    use Priority::{FabioHost, FabioPattern};

    match (one, other) {
        (FabioHost { host_bytes: a, .. }, FabioHost { host_bytes: b, .. })
        | (FabioPattern { host_bytes: a, .. }, FabioPattern { host_bytes: b, .. }) => a == b,
        _ => false,
    }
}
