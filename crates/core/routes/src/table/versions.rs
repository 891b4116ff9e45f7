//! Settles which version of a Traefik router counts while the instances of a service disagree. They
//! share their Traefik service, so every router that stays leads to all of them.
//! Invariant: a router keeps each kind of protection for as long as any version has it.

use tribune_sorted::{SortedMap, SortedSet};

use super::guards;
use super::merge::{MatchKey, add_splits, warning};
use crate::model::{Effect, Origin, Problem, Route, Warning};

/// The latest version of a router.
struct Latest {
    version: usize,
    /// Of its routes in the result.
    positions: Vec<usize>,
    /// With the protections of all versions. None while there is only one.
    strictest: Option<Route>,
}

/// Each route has the number of its version, and the latest come first. The instances of an older
/// version serve the latest. If all are down, nothing tells which will return, so all routes stay.
pub(super) fn settle(
    declared: Vec<(usize, Route)>,
    is_down: bool,
    warnings: &mut SortedSet<Warning>,
) -> Vec<Route> {
    let mut routers = SortedMap::new();
    let mut routes = Vec::<Route>::new();
    for (version, route) in declared {
        if let Some(name) = router_name(&route) {
            let new = Latest {
                version,
                positions: Vec::new(),
                strictest: None,
            };
            let latest = routers.entry(name).or_insert(new);
            if latest.version == version {
                latest.positions.push(routes.len());
            } else {
                latest.add_guards(&routes, &route);
                if !is_down && !latest.absorb(&mut routes, &route, warnings) {
                    continue;
                }
            }
        }
        routes.push(route);
    }
    for route in &mut routes {
        let latest = router_name(route).and_then(|name| routers.get(&name));
        if let Some(strictest) = latest.and_then(|latest| latest.strictest.as_ref()) {
            guards::inherit(route, strictest);
        }
    }
    routes
}

/// With true for TCP. None for a route of Fabio.
fn router_name(route: &Route) -> Option<(Origin, bool)> {
    let is_router = matches!(route.origin, Origin::Traefik { .. });
    is_router.then(|| (route.origin.clone(), route.transport.is_tcp()))
}

impl Latest {
    fn add_guards(&mut self, routes: &[Route], older: &Route) {
        let own = self
            .positions
            .first()
            .and_then(|position| routes.get(*position));
        guards::inherit(
            self.strictest
                .get_or_insert_with(|| own.unwrap_or(older).clone()),
            older,
        );
    }

    /// Adds the instances of an older version. True if its route must stay too: a less specific
    /// router would otherwise open a path that these instances protect.
    fn absorb(
        &self,
        routes: &mut [Route],
        older: &Route,
        warnings: &mut SortedSet<Warning>,
    ) -> bool {
        let mut is_covered = false;
        let mut is_same = false;
        for position in &self.positions {
            let Some(route) = routes.get_mut(*position) else {
                continue;
            };
            let is_pooled = add_splits(&mut route.action, &older.action);
            let matches_alike = MatchKey::of(route) == MatchKey::of(older);
            is_covered |= matches_alike;
            is_same |= matches_alike
                && (is_pooled || route.action == older.action)
                && (&route.steps, &route.tls) == (&older.steps, &older.tls);
        }
        if !is_same {
            warnings.insert(warning(older, Problem::Disagreement, Effect::Served));
        }
        !is_covered && guards::is_guarded(older)
    }
}
