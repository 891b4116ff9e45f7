//! Settles which version of a Traefik router counts while the instances of a service disagree. They
//! share their Traefik service, so every router that stays leads to all of them.
//! Invariant: a version with fewer protections waits until the other has gone.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::guards;
use super::merge::{MatchKey, add_splits, warning};
use crate::model::{Effect, Origin, Problem, Route, Warning};

/// Its origin, and true for TCP.
pub(super) type RouterName = (Origin, bool);

/// The version of a router that counts.
struct Leader {
    version: usize,
    guards: usize,
    /// Then it stays the leader, since it may ask for a protection that Tribune lacks.
    is_closed: bool,
    keys: BTreeSet<MatchKey>,
    /// Of its routes in the result.
    positions: Vec<usize>,
}

/// None for a route of Fabio.
pub(super) fn router_name(route: &Route) -> Option<RouterName> {
    let is_router = matches!(route.origin, Origin::Traefik { .. });
    is_router.then(|| (route.origin.clone(), route.transport.is_tcp()))
}

/// Each route has the number of its version, and the latest come first. The instances of a version
/// that does not count serve the one that does. If all are down, nothing tells which version will
/// return, so only those with fewer protections go.
pub(super) fn settle(
    declared: Vec<(usize, Route)>,
    is_down: bool,
    warnings: &mut BTreeSet<Warning>,
) -> Vec<Route> {
    let mut leaders = leaders(&declared);
    let (mut routes, mut outvoted) = (Vec::new(), Vec::new());
    for (version, route) in declared {
        match router_name(&route).and_then(|name| leaders.get_mut(&name)) {
            Some(leader) if leader.version == version => leader.positions.push(routes.len()),
            Some(leader) if !leader.admits(&route, is_down) => {
                outvoted.push(route);
                continue;
            }
            Some(_) if !is_down => {
                warnings.insert(warning(&route, Problem::Disagreement, Effect::Served));
            }
            _ => {}
        }
        routes.push(route);
    }
    for route in outvoted {
        let leader = router_name(&route).and_then(|name| leaders.get(&name));
        if !leader.is_some_and(|leader| absorb(&mut routes, &leader.positions, &route)) {
            warnings.insert(warning(&route, Problem::Disagreement, Effect::Served));
        }
    }
    routes
}

/// For each router, the latest of the versions with the most protections.
fn leaders(declared: &[(usize, Route)]) -> BTreeMap<RouterName, Leader> {
    let mut leaders = BTreeMap::<RouterName, Leader>::new();
    for (version, route) in declared {
        let Some(name) = router_name(route) else { continue };
        let new = || Leader {
            version: *version,
            guards: guards::count(route),
            is_closed: route.is_closed(),
            keys: BTreeSet::new(),
            positions: Vec::new(),
        };
        let leader = leaders.entry(name).or_insert_with(new);
        let rank = (guards::count(route), Reverse(*version));
        if !leader.is_closed && rank > (leader.guards, Reverse(leader.version)) {
            *leader = new();
        }
        if leader.version == *version {
            leader.keys.insert(MatchKey::of(route));
        }
    }
    leaders
}

impl Leader {
    /// True if another version's route stays next to this one. A protected path does, or a less
    /// specific router would open it on the instances that still have it.
    fn admits(&self, other: &Route, is_down: bool) -> bool {
        let guards = guards::count(other);
        guards >= self.guards
            && (is_down || guards > 0 && !self.keys.contains(&MatchKey::of(other)))
    }
}

/// Adds the instances of a route to the routes at these positions. True if one of them is the same.
fn absorb(routes: &mut [Route], positions: &[usize], other: &Route) -> bool {
    let mut is_same = false;
    for position in positions {
        let Some(route) = routes.get_mut(*position) else { continue };
        let is_pooled = add_splits(&mut route.action, &other.action);
        is_same |= (is_pooled || route.action == other.action)
            && MatchKey::of(route) == MatchKey::of(other)
            && (&route.steps, &route.tls) == (&other.steps, &other.tls);
    }
    is_same
}
