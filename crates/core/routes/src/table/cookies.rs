//! Finds routes that overwrite each other's sticky cookie: a browser keeps one value for each host,
//! name and path.

use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;

use crate::model::{Action, Effect, Forward, Origin, Problem, Route, Warning};

/// One for each route whose cookie an earlier one sets for other instances.
pub(super) fn warnings<'a>(routes: impl Iterator<Item = &'a Route>) -> Vec<Warning> {
    let mut sticky: Vec<_> = routes
        .filter_map(|route| match &route.action {
            Action::Forward(Forward {
                sticky: Some(cookie),
                ..
            }) => Some((route, cookie)),
            _ => None,
        })
        .collect();
    // A route without a host meets all others, so it must be known before them.
    sticky.order_by_key(|(route, _)| route.condition.is_bound_to_hosts());
    let mut owners = SortedMap::<_, &Route>::new();
    let mut warnings = Vec::new();
    for (route, cookie) in sticky {
        let hosts = match &cookie.domain {
            Some(domain) => vec![domain.as_str()],
            None if route.condition.is_bound_to_hosts() => route.condition.named_hosts(),
            None => vec![ANY_HOST],
        };
        let key = |host: &'a str| (host, &cookie.name, cookie.path.as_deref().unwrap_or("/"));
        let known = hosts
            .iter()
            .chain([&ANY_HOST])
            .filter_map(|host| owners.get(&key(host)));
        let is_apart = |other: &&Route| {
            !other
                .action
                .backends()
                .any(|key| route.action.backends().any(|own| own == key))
        };
        if let Some(other) = known.copied().find(is_apart) {
            let name = cookie.name.clone();
            let other = other.origin.to_string();
            let mut found = route.warning(Problem::SharedCookie { name, other }, Effect::Served);
            if let Origin::Settings { position } = route.origin {
                found.subject = format!("routes[{position}]");
            }
            warnings.push(found);
        }
        for host in hosts {
            owners.entry(key(host)).or_insert(route);
        }
    }
    warnings
}

const ANY_HOST: &str = "";
