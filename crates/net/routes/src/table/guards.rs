//! Compares routes by whom they admit: their logins, lists of addresses and client certificates.

use crate::model::{Route, Step};

/// How many kinds of protection a route has. A closed route may have lost some, so it has none.
pub(super) fn count(route: &Route) -> usize {
    kinds(route).into_iter().filter(|has_kind| *has_kind && !route.is_closed()).count()
}

/// True if a route has each kind of protection that the other has. The users and the networks may
/// differ, as they do between two versions of a service.
pub(super) fn is_guarded_like(route: &Route, other: &Route) -> bool {
    kinds(route).into_iter().zip(kinds(other)).all(|(has_kind, needs_kind)| has_kind || !needs_kind)
}

/// True if a route has the very logins and lists of addresses that the other has.
pub(super) fn has_guards_of(route: &Route, other: &Route) -> bool {
    let mut guards = other.steps.iter().filter(|step| is_login(step) || is_address_list(step));
    guards.all(|step| route.steps.contains(step))
}

/// `deny` admits all other clients, so it cannot stand in for `allow`.
fn kinds(route: &Route) -> [bool; 4] {
    let has = |kind: fn(&Step) -> bool| route.steps.iter().any(kind);
    let has_allow = has(|step| matches!(step, Step::Allow(_)));
    [has(is_login), has(is_address_list), has_allow, route.tls.needs_client_certificate]
}

fn is_login(step: &Step) -> bool {
    matches!(step, Step::BasicAuth(_) | Step::ForwardAuth(_))
}

fn is_address_list(step: &Step) -> bool {
    matches!(step, Step::Allow(_) | Step::Deny(_))
}
