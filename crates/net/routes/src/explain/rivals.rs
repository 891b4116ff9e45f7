//! The other routes for the host of a request, and why each does not get it.

use serde::{Deserialize, Serialize};
use tribune_balancer_core::matcher::path;
use tribune_ordering::Order as _;

use super::{ROWS_MAX, RouteRow};
use crate::model::{Condition, Priority, Request, Route, Transport};
use crate::settings::Listener;
use crate::table::{Entry, Table};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Rival {
    pub route: RouteRow,
    /// True if it matches too, but comes later.
    pub matches: bool,
    pub reason: String,
}

/// The routes that match come first.
pub(super) fn of(
    table: &Table,
    request: &Request<'_>,
    listener: &Listener,
    winner: Option<&Entry>,
) -> Vec<Rival> {
    let path = path::canonical(request.path);
    let request = Request {
        path: &path,
        ..*request
    };
    let matches = |route: &Route| listener.carries(route.transport) && route.matches(&request);
    let mut rivals: Vec<_> = table
        .entries()
        .filter(|entry| {
            let route = &entry.route;
            winner.is_none_or(|winner| winner.id != entry.id)
                && (listener.carries(route.transport)
                    || !listener.is_tcp && !route.transport.is_tcp())
                && fits_host(&route.condition, &request)
        })
        .collect();
    rivals.order_by(|one, other| one.rank().cmp(&other.rank()));
    rivals.order_by_cached_key(|entry| !matches(&entry.route));
    let rival = |entry @ Entry {
                     route, standing, ..
                 }: &Entry| Rival {
        route: RouteRow::of(route),
        matches: matches(route),
        reason: if !route.transport.accepts(request.is_tls) {
            format!("it is only for {}", route.transport)
        } else if !route.is_on(request.listener) {
            format!("it is only on the listeners {}", route.listeners.join(", "))
        } else if let Some(test) = failed_test(&route.condition, &request) {
            format!("this is not true: {test}")
        } else if route.leads_back(&request) {
            "it would redirect the request to its own URL".to_owned()
        } else if standing.is_down && winner.is_some_and(|winner| has_passed(winner, entry)) {
            "it has no healthy instance".to_owned()
        } else if standing.is_unplaced && winner.is_some_and(|winner| has_passed(winner, entry)) {
            "it is for an unknown listener, and another route names this one".to_owned()
        } else if let Some(winner) = winner.filter(|winner| has_passed(winner, entry)) {
            let reason = "over HTTPS, a router with tls comes first";
            if winner.route.transport.accepts(false) {
                format!("{reason}, and a closed or protected route before that")
            } else {
                reason.to_owned()
            }
        } else {
            precedence(route, winner.map(|winner| &winner.route))
        },
    };
    rivals
        .iter()
        .take(ROWS_MAX)
        .map(|entry| rival(entry))
        .collect()
}

/// True if a route has yielded to a later one of its kind.
fn has_passed(winner: &Entry, loser: &Entry) -> bool {
    winner.route.transport.is_tcp() == loser.route.transport.is_tcp()
        && loser.rank() < winner.rank()
}

/// False if the host alone rules the condition out.
fn fits_host(condition: &Condition, request: &Request<'_>) -> bool {
    match condition {
        Condition::Host(_) | Condition::HostRegex(_) => condition.matches(request),
        Condition::All(parts) => parts.iter().all(|part| fits_host(part, request)),
        Condition::Any(parts) => parts.iter().any(|part| fits_host(part, request)),
        _ => true,
    }
}

fn failed_test<'a>(condition: &'a Condition, request: &Request<'_>) -> Option<&'a Condition> {
    match condition {
        Condition::All(parts) => parts.iter().find_map(|part| failed_test(part, request)),
        test => (!test.matches(request)).then_some(test),
    }
}

fn precedence(loser: &Route, winner: Option<&Route>) -> String {
    use Priority::{FabioHost, FabioPattern, Fallback, Settings, Traefik};

    let Some(winner) = winner else {
        return "the request ends before any route".to_owned();
    };
    let reason = match (winner.priority, loser.priority) {
        _ if winner.transport.is_tcp() != loser.transport.is_tcp() => {
            "a route of the other kind, TCP or HTTP, takes this host"
        }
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
