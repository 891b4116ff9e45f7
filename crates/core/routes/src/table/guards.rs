//! Compares routes from tags by their guards: the logins and the lists of addresses.

use crate::model::{Route, Step};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Guard {
    Login,
    Allow,
    Deny,
}

/// A closed route may ask for a protection that Tribune lacks.
pub(super) fn is_guarded(route: &Route) -> bool {
    route.is_closed() || guards(route).next().is_some()
}

/// True if a route has each kind of guard that the other has. The users and the networks may
/// differ, as they do between two versions of a service.
pub(super) fn is_guarded_like(route: &Route, other: &Route) -> bool {
    guards(other).all(|(kind, _)| covers(route, kind))
}

/// True if a route has the very logins and lists of addresses that the other has.
pub(super) fn has_guards_of(route: &Route, other: &Route) -> bool {
    guards(other).all(|(_, step)| route.steps.contains(step))
}

/// True if a route has each kind of guard that both others have. A closed one has all kinds.
pub(super) fn has_shared_guards(route: &Route, others: [&Route; 2]) -> bool {
    let is_shared = |kind: &Guard| {
        others
            .iter()
            .all(|other| other.is_closed() || has(other, *kind))
    };
    let kinds = others.into_iter().flat_map(guards).map(|(kind, _)| kind);
    kinds.filter(is_shared).all(|kind| covers(route, kind))
}

/// Gives a route the kinds of guard that only the other has, or closes it like the other.
pub(super) fn inherit(route: &mut Route, other: &Route) {
    if other.is_closed() && !route.is_closed() {
        route.action = other.action.clone();
    }
    if route.is_closed() {
        return route.steps.clear();
    }
    let missing = guards(other).filter(|(kind, _)| !has(route, *kind));
    let missing: Vec<_> = missing.map(|(_, step)| step.clone()).collect();
    route.steps.splice(..0, missing);
}

/// `allow` can stand in for `deny`.
fn covers(route: &Route, kind: Guard) -> bool {
    has(route, kind) || kind == Guard::Deny && has(route, Guard::Allow)
}

fn has(route: &Route, kind: Guard) -> bool {
    guards(route).any(|(own, _)| own == kind)
}

fn guards(route: &Route) -> impl Iterator<Item = (Guard, &Step)> {
    route.steps.iter().filter_map(|step| match step {
        Step::BasicAuth(_) | Step::ForwardAuth(_) => Some((Guard::Login, step)),
        Step::Allow(_) => Some((Guard::Allow, step)),
        Step::Deny(_) => Some((Guard::Deny, step)),
        _ => None,
    })
}
