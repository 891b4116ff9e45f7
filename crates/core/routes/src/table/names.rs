//! Traefik's names are global: a router may use a middleware or a service from the tags of another
//! service. This keeps who defines and who uses each name, so that a change reaches only its users.
//! Invariant: a service that may not share a name has no effect on the routes that use it.
//! A left-out instance supplies definitions only if all versions of its service define the same.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::Order as _;
use tribune_sorted::{SortedMap, SortedSet};

use super::claims;
use super::maps::ArcMap;
use super::service::Service;
use crate::model::{
    Action, Condition, Declarations, Effect, Middleware, Origin, Part, Problem, Reference, Warning,
};
use crate::settings::TagSettings;

#[derive(Clone, Default)]
pub(super) struct Names {
    /// The definitions of each name, keyed by the defining service. Left-out instances count too.
    definitions: ArcMap<Name, ArcMap<String, Definition>>,
    /// Records how each service's definitions differ without its left-out instances.
    corrections: ArcMap<String, Corrections>,
    /// The services that use a name without defining it.
    users: ArcMap<Name, ArcMap<String, ()>>,
}

/// Holds None for a name that only left-out instances define.
type Corrections = SortedMap<Name, Option<Definition>>;

/// Which instances may supply a definition.
#[derive(Clone, Copy)]
pub(super) enum Suppliers {
    /// Includes the left-out instances. These definitions only decide who is left out.
    All,
    Staying,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Middleware(String),
    Service(String),
    Router { name: String, is_tcp: bool },
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Definition {
    Middleware(Middleware),
    Service(Action),
    Router(Condition),
}

/// Why a name has no definition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Undefined {
    Unknown,
    NotShared,
    Ambiguous,
}

impl Names {
    /// The definition on which all services agree that may share it. A bad middleware does not
    /// count against a good one of the same kind.
    pub fn definition(
        &self,
        name: &Name,
        suppliers: Suppliers,
        tags: &TagSettings,
    ) -> Result<&Definition, Undefined> {
        let shares = |service: &str| match name {
            Name::Middleware(_) => tags.shares_middlewares(service),
            Name::Service(_) | Name::Router { .. } => tags.shares_services(service),
        };
        let definers = self.definitions.get(name).ok_or(Undefined::Unknown)?;
        let mut reason = Undefined::Unknown;
        let mut shared = Vec::new();
        for (service, declared) in definers.iter() {
            let supplied = match suppliers {
                Suppliers::All => Some(declared),
                Suppliers::Staying => self.corrected(service, name, declared),
            };
            let Some(definition) = supplied else { continue };
            if shares(service) {
                shared.push(definition);
            } else {
                reason = Undefined::NotShared;
            }
        }
        let first = shared.first().copied().ok_or(reason)?;
        let good = shared
            .iter()
            .copied()
            .find(|definition| !definition.is_bad_middleware(tags));
        let chosen = good.unwrap_or(first);
        let agrees = |other: &Definition| other.is_like(chosen) || other.gives_way_to(chosen, tags);
        if shared.iter().all(|other| agrees(other)) {
            Ok(chosen)
        } else {
            Err(Undefined::Ambiguous)
        }
    }

    /// Returns the services that use a name whose meaning has changed. `warnings` gets the names
    /// on which this service starts a disagreement.
    pub fn redefine(
        &mut self,
        service: &str,
        old: &Service,
        new: &Service,
        tags: &TagSettings,
        warnings: &mut Vec<Warning>,
    ) -> BTreeSet<String> {
        let old = all_definitions(old, tags);
        let new = all_definitions(new, tags);
        let mut affected = BTreeSet::new();
        let mut names: Vec<&Name> = old.keys().chain(new.keys()).collect();
        names.order();
        names.dedup();
        for name in names {
            let definition = new.get(name);
            if definition == old.get(name) {
                continue;
            }
            let users = self.users.get_shared(name);
            let before = users.as_ref().map(|_| self.meanings(name, tags));
            let mut definers = self.definitions.take(name);
            // One other is enough: if the others disagree, that has been reported.
            let other = definers.iter().find(|(other, _)| other.as_str() != service);
            if other
                .zip(definition)
                .is_some_and(|((_, other), own)| !other.is_like(own))
            {
                warnings.extend(ambiguity(name, service));
            }
            match definition {
                Some(definition) => {
                    definers.insert(service.to_owned(), Arc::new(definition.clone()))
                }
                None => definers.remove(service),
            };
            if !definers.is_empty() {
                self.definitions.insert(name.clone(), Arc::new(definers));
            }
            if let Some((users, before)) = users.zip(before)
                && before != self.meanings(name, tags)
            {
                affected.extend(users.keys().cloned());
            }
        }
        affected
    }

    /// Withdraws the definitions of a service's versions at the positions in `left_out`, and
    /// restores all others. Returns the services that use a name which this changes.
    pub fn leave_out(
        &mut self,
        service_name: &str,
        service: &Service,
        left_out: &BTreeSet<usize>,
        tags: &TagSettings,
    ) -> BTreeSet<String> {
        let new = Arc::new(corrections(service, left_out, tags));
        let old = if new.is_empty() {
            self.corrections.remove(service_name)
        } else {
            self.corrections
                .insert(service_name.to_owned(), new.clone())
        };
        let old = old.unwrap_or_default();
        let mut affected = BTreeSet::new();
        for name in old.keys().chain(new.keys()) {
            if old.get(name) != new.get(name)
                && let Some(users) = self.users.get(name)
            {
                affected.extend(users.keys().cloned());
            }
        }
        affected
    }

    pub fn set_uses(&mut self, service: &str, old: &SortedSet<Name>, new: &SortedSet<Name>) {
        for name in new.iter().filter(|name| !old.contains(*name)) {
            let mut users = self.users.take(name);
            users.insert(service.to_owned(), Arc::new(()));
            self.users.insert(name.clone(), Arc::new(users));
        }
        for name in old.iter().filter(|name| !new.contains(*name)) {
            let mut users = self.users.take(name);
            users.remove(service);
            if !users.is_empty() {
                self.users.insert(name.clone(), Arc::new(users));
            }
        }
    }

    /// Traefik drops a router or a middleware that services define in different ways. Here each
    /// service keeps its own.
    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        for (name, definers) in self.definitions.iter() {
            let mut neighbours = definers.iter().zip(definers.iter().skip(1));
            if neighbours.any(|((_, one), (_, next))| !one.is_like(next)) {
                warnings.extend(
                    definers
                        .keys()
                        .filter_map(|service| ambiguity(name, service)),
                );
            }
        }
        warnings
    }

    /// Warns about each protecting middleware of a service that no router uses, whether directly or
    /// through a chain. The routers of other services count too.
    pub fn unused_protections(
        &self,
        service_name: &str,
        service: &Service,
        left_out: &BTreeSet<usize>,
    ) -> Vec<Warning> {
        let versions = service.declarations(left_out);
        let has_dropped_route = |version: &&Declarations| {
            version
                .warnings
                .iter()
                .any(|warning| warning.effect == Effect::Dropped)
        };
        if versions.iter().any(has_dropped_route) {
            // A router that could not be read may use any of them, and it has its own warning.
            return Vec::new();
        }
        let used = used_middlewares(&versions);
        let mut unused = BTreeSet::new();
        for version in &versions {
            for (name, middleware) in &version.middlewares {
                let protects = |part: &Part| matches!(part, Part::Step(step) if step.protects());
                if !used.contains(name.as_str()) && middleware.parts.iter().any(protects) {
                    unused.insert(name.as_str());
                }
            }
        }

        let mut warnings = Vec::new();
        for name in unused {
            if self.users.get(&Name::Middleware(name.to_owned())).is_none() {
                warnings.push(Warning {
                    service: service_name.to_owned(),
                    subject: name.to_owned(),
                    problem: Problem::UnusedProtection,
                    effect: Effect::Served,
                });
            }
        }
        warnings
    }

    /// The definition that a service supplies without its left-out instances.
    fn corrected<'a>(
        &'a self,
        service: &str,
        name: &Name,
        declared: &'a Definition,
    ) -> Option<&'a Definition> {
        match self
            .corrections
            .get(service)
            .and_then(|corrections| corrections.get(name))
        {
            Some(corrected) => corrected.as_ref(),
            None => Some(declared),
        }
    }

    /// Everything that the users of a name depend on.
    fn meanings(&self, name: &Name, tags: &TagSettings) -> [Result<Definition, Undefined>; 2] {
        [Suppliers::All, Suppliers::Staying]
            .map(|suppliers| self.definition(name, suppliers, tags).cloned())
    }
}

impl Definition {
    /// Two middlewares with the same parts are alike, whatever Traefik calls their kinds.
    fn is_like(&self, other: &Definition) -> bool {
        match (self, other) {
            (Definition::Middleware(own), Definition::Middleware(other)) => {
                own.parts == other.parts
            }
            _ => self == other,
        }
    }

    fn is_bad_middleware(&self, tags: &TagSettings) -> bool {
        let Definition::Middleware(middleware) = self else {
            return false;
        };
        claims::check_parts(&middleware.parts, tags).is_err()
    }

    /// A bad middleware gives way only to its own kind, so that a login with a typo is never
    /// replaced by something that lets everybody in.
    fn gives_way_to(&self, chosen: &Definition, tags: &TagSettings) -> bool {
        let (Definition::Middleware(own), Definition::Middleware(other)) = (self, chosen) else {
            return false;
        };
        own.kind.is_some() && own.kind == other.kind && self.is_bad_middleware(tags)
    }
}

/// The names of the middlewares that routes use, directly or through a chain of any version.
fn used_middlewares<'a>(versions: &[&'a Declarations]) -> BTreeSet<&'a str> {
    let mut parts_by_name = SortedMap::<&str, Vec<&Part>>::new();
    let mut unvisited: Vec<&Part> = Vec::new();
    for version in versions.iter().copied() {
        for (name, middleware) in &version.middlewares {
            parts_by_name
                .entry(name.as_str())
                .or_default()
                .extend(&middleware.parts);
        }
        for route in &version.routes {
            unvisited.extend(&route.parts);
        }
    }
    let mut used = BTreeSet::new();
    while let Some(part) = unvisited.pop() {
        if let Part::Middleware(Reference::Catalog(name)) = part {
            used.insert(name.as_str());
            unvisited.extend(parts_by_name.remove(name.as_str()).unwrap_or_default());
        }
    }
    used
}

fn ambiguity(name: &Name, service: &str) -> Option<Warning> {
    let (Name::Middleware(text) | Name::Router { name: text, .. }) = name else {
        return None;
    };
    Some(Warning {
        service: service.to_owned(),
        subject: text.clone(),
        problem: Problem::AmbiguousName(text.clone()),
        effect: Effect::Served,
    })
}

fn corrections(service: &Service, left_out: &BTreeSet<usize>, tags: &TagSettings) -> Corrections {
    let mut corrections = Corrections::new();
    if left_out.is_empty() {
        return corrections;
    }
    let staying = shared_definitions(service, left_out, tags);
    for (name, declared) in &shared_definitions(service, &BTreeSet::new(), tags) {
        let corrected = staying.get(name);
        if corrected != Some(declared) {
            corrections.insert(name.clone(), corrected.cloned());
        }
    }
    corrections
}

/// The latest usable definition of each name that another service can borrow.
fn shared_definitions(
    service: &Service,
    left_out: &BTreeSet<usize>,
    tags: &TagSettings,
) -> SortedMap<Name, Definition> {
    let mut all = SortedMap::new();
    for (name, middleware) in service.middlewares(left_out, tags) {
        all.insert(
            Name::Middleware(name.to_owned()),
            Definition::Middleware(middleware.clone()),
        );
    }
    for (name, action) in service.traefik_services(left_out) {
        all.insert(
            Name::Service(name.to_owned()),
            Definition::Service(action.clone()),
        );
    }
    all
}

/// The shared definitions of all versions, and the latest rule of each router.
fn all_definitions(service: &Service, tags: &TagSettings) -> SortedMap<Name, Definition> {
    let left_out = BTreeSet::new();
    let mut all = shared_definitions(service, &left_out, tags);
    for declarations in service.declarations(&left_out) {
        for route in &declarations.routes {
            if let Origin::Traefik { router, .. } = &route.origin {
                let name = Name::Router {
                    name: router.clone(),
                    is_tcp: route.transport.is_tcp(),
                };
                all.entry(name)
                    .or_insert_with(|| Definition::Router(route.condition.clone()));
            }
        }
    }
    all
}
