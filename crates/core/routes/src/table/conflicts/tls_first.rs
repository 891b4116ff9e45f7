//! Lets a version's router with `tls` get HTTPS requests ahead of its routers without `tls`.
//!
//! Traefik gives HTTPS to a router without `tls` only if the entry point has `http.tls`, and tags
//! do not show that setting. So such a router counts as meant for plain HTTP, unless it restricts
//! access more than the router with `tls`. The choice depends only on the version's own tags.

use std::sync::Arc;

use tribune_ordering::Order as _;
use tribune_sorted::SortedSet;

use super::Candidate;
use super::protections::{Protections, fingerprint, restricts_like};
use crate::model::{Effect, Origin, Problem, Request, Route, Transport, Warning};
use crate::settings::Settings;

/// The HTTP routes of a version in which a router without `tls` outranks one with it.
#[derive(Clone, Debug)]
pub(crate) struct TlsFirst {
    /// Versions that always make the same choice have the same id.
    id: u64,
    /// The routes in the order of rank.
    routes: Arc<[OwnRoute]>,
}

#[derive(Debug)]
struct OwnRoute {
    route: Route,
    /// True for a router without `tls` that could be meant only for plain HTTP.
    may_be_for_http: bool,
    is_unplaced: bool,
}

/// Warns about each router of a version that outranks a router with `tls` without having `tls`
/// itself. If there is one, this gives all routers without `tls` a `TlsFirst`, and returns true.
pub(in crate::table) fn prefer_tls_routers(
    routes: &mut [Candidate],
    settings: &Settings,
    warnings: &mut SortedSet<Warning>,
) -> bool {
    let all = || routes.iter().map(|candidate| &candidate.route);
    let tls_routers: Vec<&Route> = all().filter(|route| is_tls_router(route)).collect();
    let mut is_needed = false;
    for plain in all().filter(|route| may_be_for_http(route, settings)) {
        if tls_routers.iter().any(|secure| may_hide(plain, secure)) {
            is_needed = true;
            warnings.insert(plain.warning(Problem::HidesTlsRouter, Effect::Served));
        }
    }
    if !is_needed {
        return false;
    }

    let tls_first = TlsFirst::new(routes, settings);
    for candidate in routes {
        if is_plain_router(&candidate.route) {
            candidate.standing.tls_first = Some(tls_first.clone());
        }
    }
    true
}

impl TlsFirst {
    fn new(candidates: &[Candidate], settings: &Settings) -> TlsFirst {
        let mut candidates: Vec<&Candidate> = candidates
            .iter()
            .filter(|candidate| !candidate.route.transport.is_tcp())
            .collect();
        candidates.order_by(|one, other| one.route.rank().cmp(&other.route.rank()));

        let mut routes = Vec::new();
        let mut prints = Vec::new();
        for candidate in candidates {
            let own = OwnRoute {
                route: candidate.route.clone(),
                may_be_for_http: may_be_for_http(&candidate.route, settings),
                is_unplaced: candidate.standing.is_unplaced,
            };
            let state = [own.may_be_for_http, own.is_unplaced, own.route.is_closed()];
            let protections = Protections::of(&own.route);
            prints.push(fingerprint(&(candidate.key(), protections, state)));
            routes.push(own);
        }
        TlsFirst {
            id: fingerprint(&prints),
            routes: routes.into(),
        }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// True if `route`, which matches the request, may get it.
    #[cold]
    pub fn chooses(&self, route: &Route, request: &Request<'_>) -> bool {
        if !request.is_tls {
            return true;
        }
        self.choice(request).is_none_or(|chosen| {
            chosen.priority == route.priority
                && chosen.transport == route.transport
                && chosen.listeners == route.listeners
                && chosen.condition == route.condition
        })
    }

    /// Returns the route for an HTTPS request, or `None` if the order of rank decides.
    fn choice(&self, request: &Request<'_>) -> Option<&Route> {
        let mut matching: Vec<&OwnRoute> = self
            .routes
            .iter()
            .filter(|own| own.route.matches(request))
            .collect();
        if matching.iter().any(|own| !own.route.listeners.is_empty()) {
            matching.retain(|own| !own.is_unplaced);
        }
        if !matching.first()?.may_be_for_http {
            return None;
        }
        let mut routes = matching.iter().map(|own| &own.route);
        let secure = routes.clone().find(|route| is_tls_router(route))?;
        routes.find(|route| is_tls_router(route) || restricts_more(route, secure))
    }
}

impl PartialEq for TlsFirst {
    fn eq(&self, other: &TlsFirst) -> bool {
        self.id == other.id
    }
}

impl Eq for TlsFirst {}

/// True if `plain` has every kind of access restriction that `secure` has, and one that differs. A
/// closed route counts as the strictest, because it may ask for a restriction that Tribune lacks.
fn restricts_more(plain: &Route, secure: &Route) -> bool {
    if plain.is_closed() {
        return !secure.is_closed();
    }
    let mut restrictions = plain.steps.iter().filter(|step| step.restricts_access());
    let has_own_restriction = restrictions.any(|step| !secure.steps.contains(step));
    has_own_restriction && restricts_like(plain, secure)
}

/// A router that names only listeners for HTTPS is clearly meant for them.
fn may_be_for_http(route: &Route, settings: &Settings) -> bool {
    let is_on = |has_tls: bool| {
        settings.listeners.iter().any(|listener| {
            !listener.is_tcp && listener.has_tls == has_tls && route.is_on(&listener.name)
        })
    };
    let is_on_both = is_on(true) && (route.listeners.is_empty() || is_on(false));
    is_plain_router(route) && !route.is_closed() && is_on_both
}

/// True if `plain` has the higher priority, and the two routers may have a host in common.
fn may_hide(plain: &Route, secure: &Route) -> bool {
    if plain.priority >= secure.priority {
        return false;
    }
    match (
        plain.condition.exact_hosts(),
        secure.condition.exact_hosts(),
    ) {
        (Some(hosts), Some(others)) => hosts.iter().any(|host| others.contains(host)),
        _ => true,
    }
}

fn is_plain_router(route: &Route) -> bool {
    route.transport == Transport::HttpOrHttps && matches!(route.origin, Origin::Traefik { .. })
}

fn is_tls_router(route: &Route) -> bool {
    route.transport == Transport::Https && matches!(route.origin, Origin::Traefik { .. })
}
