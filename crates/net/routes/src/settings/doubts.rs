//! Finds settings that load but can hardly be meant: routes and hosts that no request matches.
//! They are warnings, not errors, because earlier versions accepted them.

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
        let mut earlier = settings
            .routes
            .iter()
            .take(position.min(COMPARED_ROUTES_MAX));
        let hidden = earlier.position(|other| hides(other, route)).map(|other| {
            format!("routes[{other}] comes first and takes all its requests, so move it up")
        });
        let doubt = slip(&route.condition).map(str::to_owned).or(hidden);
        found.extend(doubt.map(|doubt| warning(format!("routes[{position}]"), doubt)));
    }
    let hosts = settings
        .tags
        .allowed_hosts
        .iter()
        .flat_map(|hosts| hosts.patterns());
    for pattern in hosts.filter(|pattern| pattern.contains(',')) {
        let doubt = format!("{pattern:?} matches no host, so write a list instead of commas");
        found.push(warning("allowed_hosts".to_owned(), doubt));
    }
    found
}

fn warning(subject: String, doubt: String) -> Warning {
    let problem = Problem::Doubtful(doubt);
    Warning {
        service: String::new(),
        subject,
        problem,
        effect: Effect::Served,
    }
}

fn slip(condition: &Condition) -> Option<&'static str> {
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
        Condition::All(parts) | Condition::Any(parts) => parts.iter().find_map(slip),
        _ => None,
    }
}

/// True only if that is certain. A redirect may leave a request to the next route.
fn hides(first: &Route, second: &Route) -> bool {
    let has_transport = first.transport == second.transport
        || first.transport == Transport::HttpOrHttps && !second.transport.is_tcp();
    let has_listeners = first.listeners.is_empty()
        || !second.listeners.is_empty() && second.listeners.iter().all(|name| first.is_on(name));
    let may_yield = matches!(first.action, Action::Redirect(_));
    has_transport && has_listeners && !may_yield && covers(&first.condition, &second.condition)
}

/// True if every request that matches `narrow` is certain to match `wide`.
fn covers(wide: &Condition, narrow: &Condition) -> bool {
    use Condition::{All, Any, Host, Path};

    match (wide, narrow) {
        (All(parts), _) => parts.iter().all(|part| covers(part, narrow)),
        (_, Any(parts)) => parts.iter().all(|part| covers(wide, part)),
        (_, All(parts)) => parts.iter().any(|part| covers(wide, part)),
        (Any(parts), _) => parts.iter().any(|part| covers(part, narrow)),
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

/// Each route is compared with this many of the first routes, which bounds the time of a reload.
const COMPARED_ROUTES_MAX: usize = 256;
