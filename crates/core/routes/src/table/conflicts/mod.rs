//! Decides what happens when the tags of several instances claim the same requests. See ADR 46.
//!
//! Instances of a service whose tags declare the same are a *version*. The routes with one
//! [`MatchKey`] are merged twice: `versions` merges the routes of one service, and `services`
//! merges the results. `lookup` then chooses among the routes that match a request.
//!
//! Invariant: no request bypasses the protections in an instance's tags. A route leads only to
//! instances whose protections it applies. A request skips a protected route only if it skips the
//! whole service (`takeover`), or if the same version prefers another router (`tls_preference`).

pub(super) mod backends;
mod lookup;
mod protections;
mod services;
mod takeover;
mod ties;
mod tls_preference;
mod versions;

use tribune_ordering::Order as _;

pub(super) use self::lookup::find;
pub(super) use self::protections::{ProtectionProfile, fingerprint};
pub(super) use self::services::merge_services;
pub(super) use self::ties::mark_ties;
pub(super) use self::tls_preference::{TlsPreference, prefer_tls_routers};
pub(super) use self::versions::{VersionRoutes, merge_versions};
use crate::model::{Action, BackendKey, Condition, Priority, Route, Split, Step, Transport};

/// Everything that decides which requests a route gets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct MatchKey {
    priority: Priority,
    transport: Transport,
    listeners: Vec<String>,
    condition: Condition,
    /// The id of `Circumstances::tls_preference`. Two versions of a service cannot share a route if
    /// they would choose different routers for an HTTPS request.
    tls_preference_id: Option<u64>,
    /// A copy of `Circumstances::tie_id`. Two versions of a service cannot share a route if they
    /// break a tie between routes of equal precedence differently.
    tie_id: Option<u64>,
}

/// A route that competes for requests.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Candidate {
    pub route: Route,
    pub circumstances: Circumstances,
    /// A fingerprint of the steps and the TLS options that the tags give the route, before it takes
    /// on the protections of other routes.
    definition_fingerprint: u64,
}

/// The facts that decide whether a matching route is passed over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Circumstances {
    /// True if the instances that declare the route are all unhealthy.
    pub is_down: bool,
    /// True if the route is closed (it answers 503) because this balancer has none of the listeners
    /// that the route names.
    pub lacks_listener: bool,
    /// The services that also declare a route for exactly these requests.
    pub other_services: Vec<String>,
    /// Set for a Traefik router without `tls`, if the same tags also declare a router with `tls`
    /// that may get its HTTPS requests instead.
    pub tls_preference: Option<TlsPreference>,
    /// Set if the same tags declare another route that has equal precedence and different
    /// protections, and that may match the same requests. Versions of a service that break this tie
    /// in the same way have the same id.
    pub tie_id: Option<u64>,
    /// True if a newer version of the service declares this Traefik router with the same rule and
    /// priority, but the two definitions cannot be merged into one route.
    pub is_superseded: bool,
}

impl Candidate {
    pub fn new(route: Route) -> Candidate {
        Candidate {
            definition_fingerprint: definition_of(&route),
            route,
            circumstances: Circumstances::default(),
        }
    }

    pub fn key(&self) -> MatchKey {
        MatchKey {
            priority: self.route.priority,
            transport: self.route.transport,
            listeners: self.route.listeners.clone(),
            condition: self.route.condition.clone(),
            tie_id: self.circumstances.tie_id,
            tls_preference_id: self
                .circumstances
                .tls_preference
                .as_ref()
                .map(TlsPreference::id),
        }
    }

    /// Makes this route also forward to the instances of `others`. The caller must ensure that this
    /// route applies their protections.
    fn share_with(&mut self, others: &[&Candidate]) {
        let more_splits = others.iter().flat_map(|other| splits(&other.route));
        add_splits(&mut self.route, more_splits.cloned().collect());
    }
}

fn definition_of(route: &Route) -> u64 {
    let mut steps = route.steps.clone();
    for step in &mut steps {
        // Two services with equal tags name the same Traefik service for their error pages, but get
        // different backend keys. Keep only the part of the key that the tags decide, so that their
        // fingerprints are equal.
        if let Step::ErrorPages(pages) = step {
            pages.backend = BackendKey {
                subset: pages.backend.subset.clone(),
                ..BackendKey::default()
            };
        }
    }
    fingerprint(&(steps, &route.tls))
}

/// Returns the backends of a route with their shares. The list is empty unless the route forwards.
fn splits(route: &Route) -> &[Split] {
    match &route.action {
        Action::Forward(forward) => &forward.splits,
        _ => &[],
    }
}

/// Adds backends to a route that forwards. They are sorted, so that the order of registrations does
/// not change the route.
fn add_splits(route: &mut Route, more: Vec<Split>) {
    if let Action::Forward(forward) = &mut route.action {
        let splits = &mut forward.splits;
        splits.extend(more);
        splits.order_by(|one, other| one.backend.cmp(&other.backend));
        splits.dedup_by(|one, other| one.backend == other.backend);
        splits.shrink_to_fit();
    }
}

/// True if two routes can share their requests: both forward them, or both respond alike.
fn can_share(one: &Route, other: &Route) -> bool {
    let both_forward = !splits(one).is_empty() && !splits(other).is_empty();
    both_forward || one.action == other.action
}

/// True if two Traefik routers lead to Traefik services with the same name.
fn have_same_target(one: &Route, other: &Route) -> bool {
    let name = |route| splits(route).first().map(|split| &split.backend.subset);
    name(one) == name(other)
}
