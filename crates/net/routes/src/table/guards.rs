//! Compares routes by whom they admit: their logins, lists of addresses and client certificates.

use crate::model::{Route, Step};

/// `deny` admits all other clients, so it cannot stand in for `allow`.
const KINDS: [fn(&Step) -> bool; 3] = [
    |step| matches!(step, Step::BasicAuth(_) | Step::ForwardAuth(_)),
    |step| matches!(step, Step::Allow(_)),
    |step| matches!(step, Step::Allow(_) | Step::Deny(_)),
];

/// A closed route may ask for a protection that Tribune lacks.
pub(super) fn is_guarded(route: &Route) -> bool {
    route.is_closed() || route.tls.needs_client_certificate || route.steps.iter().any(is_guard)
}

/// True if a route has each kind of protection that the other has. The users and the networks may
/// differ, as they do between two versions of a service.
pub(super) fn is_guarded_like(route: &Route, other: &Route) -> bool {
    (route.tls.needs_client_certificate || !other.tls.needs_client_certificate)
        && KINDS.iter().all(|kind| route.steps.iter().any(kind) || !other.steps.iter().any(kind))
}

/// True if a route has the very logins and lists of addresses that the other has.
pub(super) fn has_guards_of(route: &Route, other: &Route) -> bool {
    other.steps.iter().filter(|step| is_guard(step)).all(|step| route.steps.contains(step))
}

/// Gives a route the kinds of protection that only the other has, or closes it like the other.
pub(super) fn inherit(route: &mut Route, other: &Route) {
    if other.is_closed() && !route.is_closed() {
        route.action = other.action.clone();
    }
    if route.is_closed() {
        return route.steps.clear();
    }
    route.tls.needs_client_certificate |= other.tls.needs_client_certificate;
    for kind in KINDS {
        if !route.steps.iter().any(kind) {
            route.steps.splice(..0, other.steps.iter().filter(|step| kind(step)).cloned());
        }
    }
}

fn is_guard(step: &Step) -> bool {
    KINDS.iter().any(|kind| kind(step))
}
