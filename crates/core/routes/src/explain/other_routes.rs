//! Lists the other routes for the host of a request, and explains why each one does not get it.

use serde::{Deserialize, Serialize};
use tribune_balancer_core::matcher::path;
use tribune_ordering::Order as _;

use super::{ROWS_MAX, RouteRow};
use crate::model::{Condition, Priority, Request, Route, Transport};
use crate::settings::Listener;
use crate::table::{Entry, Table};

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
            && fits_host(&entry.route.condition, &request)
        {
            other_routes.push(entry);
        }
    }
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
        if loser.precedence.is_down {
            return "it has no healthy instance".to_owned();
        }
        if loser.precedence.is_unplaced {
            return "it is for an unknown listener, and another route names this one".to_owned();
        }
        let reason = "over HTTPS, a router with tls comes first";
        if winner.route.transport.accepts(false) {
            return format!("{reason}, and a closed or protected route before that");
        }
        return reason.to_owned();
    }
    precedence(route, winner.map(|winner| &winner.route))
}

/// True if `loser` comes before `winner` in the normal order of routes, and both are of the same
/// kind (TCP or HTTP). `winner` then got the request by an exception, for example because `loser`
/// has no healthy instance.
fn has_overtaken(winner: &Entry, loser: &Entry) -> bool {
    winner.route.transport.is_tcp() == loser.route.transport.is_tcp()
        && loser.rank() < winner.rank()
}

/// Returns false if the request's host alone is enough to make the condition fail.
fn fits_host(condition: &Condition, request: &Request<'_>) -> bool {
    match condition {
        Condition::Host(_) | Condition::HostRegex(_) => condition.matches(request),
        Condition::All(parts) => parts.iter().all(|part| fits_host(part, request)),
        Condition::Any(parts) => parts.iter().any(|part| fits_host(part, request)),
        _ => true,
    }
}

/// Returns the first part of the condition that the request does not satisfy.
fn failed_test<'a>(condition: &'a Condition, request: &Request<'_>) -> Option<&'a Condition> {
    match condition {
        Condition::All(parts) => parts.iter().find_map(|part| failed_test(part, request)),
        test => (!test.matches(request)).then_some(test),
    }
}

/// Explains why `loser` ranks after `winner`, when both routes match the request.
fn precedence(loser: &Route, winner: Option<&Route>) -> String {
    use Priority::{FabioHost, FabioPattern, Fallback, Settings, Traefik};

    let Some(winner) = winner else {
        return "the request ends before any route".to_owned();
    };
    if winner.transport.is_tcp() != loser.transport.is_tcp() {
        return "a route of the other kind, TCP or HTTP, takes this host".to_owned();
    }
    let reason = match (winner.priority, loser.priority) {
        (Settings { .. }, Settings { .. }) => "it comes later in the setting routes",
        (_, Fallback) => "it gets only what no other route takes",
        (Settings { .. }, _) => "the setting routes comes before tags",
        (Traefik(first), Traefik(second))
            if first == second
                && winner.transport == Transport::Https
                && loser.transport == Transport::HttpOrHttps =>
        {
            "over HTTPS, a router with tls comes first"
        }
        (first, second) if first == second => "it has the same priority, and sorts later",
        (Traefik(first), Traefik(second)) if first < second => {
            return format!("its priority {} is below {}", second.0, first.0);
        }
        (
            FabioHost {
                host_bytes: first, ..
            },
            FabioHost {
                host_bytes: second, ..
            },
        )
        | (
            FabioPattern {
                host_bytes: first, ..
            },
            FabioPattern {
                host_bytes: second, ..
            },
        ) if first == second => "its path is shorter",
        (FabioHost { .. }, Traefik(_)) => "a Fabio tag with a whole host name comes first",
        (Traefik(_), FabioPattern { .. }) => "a Traefik router comes first",
        _ => "its host is less specific",
    };
    reason.to_owned()
}
