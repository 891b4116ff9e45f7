//! Finds settings that are valid but almost certainly a mistake: routes and hosts that no request
//! can match. These are warnings and not errors, because earlier versions accepted such settings.

use tribune_balancer_core::matcher::host;

use super::Settings;
use crate::model::{
    Action, Condition, Effect, Origin, PathMatch, Problem, Route, Transport, Warning,
};

pub(crate) fn warnings(settings: &Settings) -> Vec<Warning> {
    let mut found = Vec::new();
    for route in &settings.routes {
        let Origin::Settings { position } = route.origin else {
            continue;
        };
        let mut earlier_routes = settings
            .routes
            .iter()
            .take(position.min(COMPARED_ROUTES_MAX));
        let message = if let Some(mistake) = find_mistake(&route.condition) {
            mistake.to_owned()
        } else if let Some(other) = earlier_routes.position(|other| hides(other, route)) {
            format!("routes[{other}] comes first and takes all its requests, so move it up")
        } else {
            continue;
        };
        found.push(warning(format!("routes[{position}]"), message));
    }

    let hosts = settings
        .tags
        .allowed_hosts
        .iter()
        .flat_map(|hosts| hosts.patterns());
    for pattern in hosts.filter(|pattern| pattern.contains(',')) {
        let message = format!("{pattern:?} matches no host, so write a list instead of commas");
        found.push(warning("allowed_hosts".to_owned(), message));
    }
    found
}

fn warning(subject: String, message: String) -> Warning {
    let problem = Problem::LikelyMistake(message);
    Warning {
        service: String::new(),
        subject,
        problem,
        effect: Effect::Served,
    }
}

/// Looks for a common mistake in the hosts and paths of a condition, and returns advice about it.
fn find_mistake(condition: &Condition) -> Option<&'static str> {
    match condition {
        Condition::Host(host) if host.contains('/') => {
            Some("a host with a / matches no request, so move the path to the key path")
        }
        Condition::Host(host) if host.contains([',', ' ']) => {
            Some("a host with a comma or a space matches no request, so write a list")
        }
        Condition::Path(PathMatch::Below(path) | PathMatch::Exact(path)) if path.contains('*') => {
            Some("a * in a path is not a wildcard; the key path already covers everything below")
        }
        Condition::All(parts) | Condition::Any(parts) => parts.iter().find_map(find_mistake),
        _ => None,
    }
}

/// True if `first` is certain to take every request that `second` matches. This is never certain
/// for a redirect route, which passes a request on to the next route if it would cause a loop.
fn hides(first: &Route, second: &Route) -> bool {
    let covers_both_schemes =
        first.transport == Transport::HttpOrHttps && !second.transport.is_tcp();
    let covers_transport = first.transport == second.transport || covers_both_schemes;
    // A route that names no listeners is on all of them.
    let covers_listeners = if second.listeners.is_empty() {
        first.listeners.is_empty()
    } else {
        second.listeners.iter().all(|name| first.is_on(name))
    };
    let may_pass_request_on = matches!(first.action, Action::Redirect(_));
    covers_transport
        && covers_listeners
        && !may_pass_request_on
        && covers(&first.condition, &second.condition)
}

/// True if every request that matches `narrow` is certain to match `wide`.
fn covers(wide: &Condition, narrow: &Condition) -> bool {
    use Condition::{All, Any, Host, Path};

    match (wide, narrow) {
        // The order of these arms matters. The first two are exact: they hold if and only if they
        // hold for every part of the `All` or `Any`. The next two look for a single part that is
        // enough by itself, and so can return false although `wide` does cover `narrow`. The exact
        // arms are therefore tried first.
        (All(parts), _) => parts.iter().all(|part| covers(part, narrow)),
        (_, Any(parts)) => parts.iter().all(|part| covers(wide, part)),
        (_, All(parts)) => parts.iter().any(|part| covers(wide, part)),
        (Any(parts), _) => parts.iter().any(|part| covers(part, narrow)),
        // `host::matches` works only if `name` has no wildcard and `pattern` has no port. Any other
        // pair of hosts falls through to the last arm, which tests them for equality.
        (Host(pattern), Host(name)) if !name.contains('*') && !pattern.contains(':') => {
            host::matches(pattern, name)
        }
        (Path(PathMatch::Below(prefix)), Path(PathMatch::Below(path) | PathMatch::Exact(path))) => {
            path.strip_prefix(prefix)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        _ => wide == narrow,
    }
}

/// A warning is given for a route that is unreachable because an earlier route takes all its
/// requests. Each route is compared with at most this many routes from the start of the list, which
/// keeps a reload fast.
const COMPARED_ROUTES_MAX: usize = 256;
