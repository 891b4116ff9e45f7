//! Turns what the instances of one service declare into routes: follows the names of middlewares
//! and services, settles disagreements among the instances, and applies the operator's rules.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::Order as _;
use tribune_sorted::{SortedMap, SortedSet};

use super::conflicts::backends::{self, Unions};
use super::conflicts::{self, Candidate, MatchKey, ProtectionProfile, VersionRoutes};
use super::faults::{self, Assessment};
use super::memory::Budget;
use super::names::{Definition, Name, Names, Suppliers, Undefined};
use super::service::{Health, Service};
use super::{claims, footprint};
use crate::model::{
    Action, BackendKey, Declarations, DeclaredRoute, Effect, ErrorPages, Middleware, Part, Problem,
    Reference, Route, Step, Target, Warning,
};
use crate::settings::{Settings, likely_mistakes};

/// The routes of one service, before they are merged with other services' routes.
#[derive(Default)]
pub(super) struct Resolved {
    pub routes: SortedMap<Arc<MatchKey>, Candidate>,
    /// The backends of each version of the service, keyed by the version's position in
    /// `Service::versions`. Versions that are excluded from routing have no entry.
    backends: SortedMap<usize, Vec<BackendKey>>,
    pub warnings: SortedSet<Warning>,
    /// The names that it has looked for in other services.
    pub foreign_names: SortedSet<Name>,
    /// The positions of the service's versions whose instances belong to no backend.
    pub left_out: BTreeSet<usize>,
    /// The warnings about each version that is left out for its faults, by its position.
    fault_warnings: SortedMap<usize, Vec<Warning>>,
    /// The warning about the versions that are left out because they do not fit into the memory.
    memory_warning: Option<Warning>,
    /// The allowance that all its routes need.
    pub demand_bytes: usize,
}

/// What the routes of one service depend on.
#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    pub name: &'a str,
    pub service: &'a Service,
    pub settings: &'a Settings,
    pub names: &'a Names,
    pub allowance_bytes: usize,
}

/// The versions of a service that may not supply definitions, because they are left out. They are
/// computed from the definitions of all instances, including any that other services withdraw.
#[derive(Default)]
pub(super) struct WithdrawnVersions {
    pub positions: BTreeSet<usize>,
    foreign_names: SortedSet<Name>,
    demand_bytes: usize,
}

/// The versions of a service that are not left out, by their positions.
struct StayingVersions {
    deciding: SortedMap<usize, ResolvedVersion>,
    unhealthy: SortedMap<usize, ResolvedVersion>,
    /// True if no healthy version of the service declares a route, so that the routes come from
    /// less healthy versions.
    is_down: bool,
}

/// The routes of one version of a service, before its versions are merged.
struct ResolvedVersion {
    own: VersionRoutes,
    backends: Vec<BackendKey>,
    warnings: SortedSet<Warning>,
    assessment: Assessment,
    /// True if the version's tags declare any route, even if the operator's rules refuse them all.
    declares_routes: bool,
}

struct Resolver<'a> {
    service_name: &'a str,
    /// The latest usable definition of each of the service's own names.
    middlewares: SortedMap<&'a str, &'a Middleware>,
    services: SortedMap<&'a str, &'a Action>,
    settings: &'a Settings,
    names: &'a Names,
    suppliers: Suppliers,
    foreign_names: SortedSet<Name>,
    /// How many more middlewares and steps the current route may have.
    parts_left: usize,
    /// The problems of the current route that do not keep it from serving.
    lesser_problems: Vec<Problem>,
    budget: Budget,
}

impl WithdrawnVersions {
    /// Finds the versions of a service that are excluded from routing, and so may not supply
    /// definitions of middlewares and Traefik services.
    ///
    /// Returns `None` if all versions have identical definitions. Other services that use its
    /// middlewares then keep those protections, even if this service exceeds its memory limit.
    pub fn of(inputs: Inputs<'_>) -> Option<WithdrawnVersions> {
        if inputs.service.has_uniform_definitions() {
            return None;
        }
        let mut resolved = Resolved::default();
        resolved.choose_versions(
            inputs,
            Resolver::new(inputs, Suppliers::All, &BTreeSet::new()),
        );
        let Resolved {
            left_out,
            foreign_names,
            demand_bytes,
            ..
        } = resolved;
        Some(WithdrawnVersions {
            positions: left_out,
            foreign_names,
            demand_bytes,
        })
    }
}

impl Resolved {
    pub fn of_settings(settings: &Settings) -> Resolved {
        let mut resolved = Resolved::default();
        resolved
            .warnings
            .extend(likely_mistakes::warnings(settings));
        for route in &settings.routes {
            let candidate = Candidate::new(route.clone());
            resolved.routes.insert(Arc::new(candidate.key()), candidate);
        }
        resolved
    }

    pub fn of_service(inputs: Inputs<'_>, withdrawn: &WithdrawnVersions) -> Resolved {
        let resolver = Resolver::new(inputs, Suppliers::Staying, &withdrawn.positions);
        let mut resolved = Resolved::default();
        let staying = resolved.choose_versions(inputs, resolver);
        for (position, version) in staying.unhealthy {
            resolved.add_unhealthy_version(position, version);
        }
        resolved.add_deciding_versions(staying.deciding, staying.is_down);

        // The withdrawn versions are found again when one of these names or the allowance changes.
        resolved
            .foreign_names
            .extend(withdrawn.foreign_names.iter().cloned());
        resolved.demand_bytes = resolved.demand_bytes.max(withdrawn.demand_bytes);
        resolved
    }

    /// True if the table has nothing to remember about the service.
    pub fn is_empty(&self) -> bool {
        self.routes.is_empty()
            && self.backends.values().all(Vec::is_empty)
            && self.warnings.is_empty()
            && self.foreign_names.is_empty()
            && self.demand_bytes == 0
    }

    /// Returns the backends that an instance with these tags belongs to.
    pub fn backends(&self, service: &Service, tags: &[String]) -> &[BackendKey] {
        let position = service.position_of(tags);
        let backends = position.and_then(|position| self.backends.get(&position));
        backends.map_or(&[], Vec::as_slice)
    }

    /// The sets of tags that are left out, each with the warnings that say why.
    pub fn left_out_tags<'a>(
        &'a self,
        service: &'a Service,
    ) -> SortedMap<&'a [String], &'a [Warning]> {
        let mut left_out = SortedMap::new();
        if self.fault_warnings.is_empty() && self.memory_warning.is_none() {
            return left_out;
        }
        for (tags, position) in service.tag_sets() {
            if position.is_none_or(|position| self.left_out.contains(&position)) {
                let faults = position.and_then(|position| self.fault_warnings.get(&position));
                left_out.insert(
                    tags,
                    faults.map_or(self.memory_warning.as_slice(), Vec::as_slice),
                );
            }
        }
        left_out
    }

    /// Resolves each version, and leaves out the ones that are too large or have harmful faults.
    fn choose_versions<'a>(
        &mut self,
        inputs: Inputs<'a>,
        resolver: Resolver<'a>,
    ) -> StayingVersions {
        let service = inputs.service;
        let mut versions = self.resolve_within_budget(inputs, resolver);
        refuse_protected_targets(&mut versions, inputs.name);
        let with_routes = versions
            .iter()
            .filter(|(_, version)| version.declares_routes);
        let best_health = with_routes
            .map(|(position, _)| service.health(*position))
            .min();
        let best_health = best_health.unwrap_or(Health::Failing);
        let is_down = best_health != Health::Passing;
        let (mut deciding, unhealthy): (SortedMap<_, _>, SortedMap<_, _>) = versions
            .into_iter()
            .partition(|(position, _)| service.health(*position) <= best_health);

        let mut oldest_first: Vec<(usize, &Assessment)> = service
            .oldest_first()
            .iter()
            .filter_map(|position| Some((*position, &deciding.get(position)?.assessment)))
            .collect();
        // Sort the healthier versions last. A version in this list can be healthier than the others
        // only if it declares no routes.
        oldest_first.order_by_key(|(position, _)| Reverse(service.health(*position)));
        for (position, warnings) in faults::leave_out(inputs.name, &oldest_first) {
            deciding.remove(&position);
            self.left_out.insert(position);
            self.warnings.extend(warnings.iter().cloned());
            self.fault_warnings.insert(position, warnings);
        }
        StayingVersions {
            deciding,
            unhealthy,
            is_down,
        }
    }

    /// Returns the versions that fit into the memory, by their positions.
    fn resolve_within_budget<'a>(
        &mut self,
        inputs: Inputs<'a>,
        mut resolver: Resolver<'a>,
    ) -> SortedMap<usize, ResolvedVersion> {
        let mut versions = SortedMap::new();
        for (position, declarations) in inputs.service.in_memory_order() {
            let outcome = resolver.version(declarations);
            if let Some(version) = resolver.budget.finish_version(outcome) {
                versions.insert(position, version);
            } else {
                self.left_out.insert(position);
            }
        }
        self.foreign_names = resolver.foreign_names;
        self.demand_bytes = inputs
            .service
            .demand_bytes
            .max(resolver.budget.demand_bytes());
        if self.demand_bytes > inputs.allowance_bytes {
            let over_budget = Warning {
                service: inputs.name.to_owned(),
                subject: String::new(),
                problem: Problem::OverBudget,
                effect: Effect::InstanceLeftOut,
            };
            self.warnings.insert(over_budget.clone());
            self.memory_warning = Some(over_budget);
        }
        versions
    }

    /// Adds a version whose routes do not count, because another version is healthier.
    fn add_unhealthy_version(&mut self, position: usize, version: ResolvedVersion) {
        self.backends.insert(position, version.backends);
        for mut warning in version.warnings {
            if warning.effect == Effect::Closed {
                warning.effect = Effect::Dropped;
            }
            self.warnings.insert(warning);
        }
    }

    /// The versions are keyed by their positions in the service.
    fn add_deciding_versions(
        &mut self,
        versions: SortedMap<usize, ResolvedVersion>,
        is_down: bool,
    ) {
        let mut newest_first = Vec::new();
        for (position, version) in versions {
            self.backends.insert(position, version.backends);
            self.warnings.extend(version.warnings);
            newest_first.push(version.own);
        }
        let mut unions = Unions::default();
        for (key, mut candidate) in conflicts::merge_versions(newest_first, &mut self.warnings) {
            unions.unite(&mut candidate.route);
            candidate.circumstances.is_down = is_down;
            self.routes.insert(Arc::new(key), candidate);
        }
        for own in self.backends.values_mut() {
            unions.add_united_to(own);
            own.shrink_to_fit();
        }
    }
}

impl ResolvedVersion {
    /// Refuses each use of a backend that `is_missing` accepts, whether by a route's action or by
    /// its error pages. Such a backend is a Traefik service that no instance makes available to
    /// other instances' routers.
    fn refuse_backends(&mut self, is_missing: impl Fn(&BackendKey) -> bool) {
        for candidate in &mut self.own.routes {
            let route = &mut candidate.route;
            let step_count = route.steps.len();
            let has_no_pages =
                |step: &Step| matches!(step, Step::ErrorPages(pages) if is_missing(&pages.backend));
            route.steps.retain(|step| !has_no_pages(step));
            if route.steps.len() < step_count {
                let problem = Problem::NoErrorPages(Problem::ProtectedTarget.into());
                self.warnings.insert(route.warning(problem, Effect::Served));
            }
            if route.action.backends().any(&is_missing) {
                self.warnings
                    .insert(route.warning(Problem::ProtectedTarget, Effect::Closed));
                route.steps.clear();
                route.action = Action::Closed(Problem::ProtectedTarget);
                self.assessment.add_route(candidate);
            }
        }
    }
}

impl<'a> Resolver<'a> {
    /// The service's own versions at the positions in `left_out` supply no definitions.
    fn new(inputs: Inputs<'a>, suppliers: Suppliers, left_out: &BTreeSet<usize>) -> Resolver<'a> {
        let Inputs {
            name,
            service,
            settings,
            names,
            allowance_bytes,
        } = inputs;
        Resolver {
            service_name: name,
            middlewares: service.middlewares(left_out, &settings.tags),
            services: service.traefik_services(left_out),
            settings,
            names,
            suppliers,
            foreign_names: SortedSet::new(),
            parts_left: 0,
            lesser_problems: Vec::new(),
            budget: Budget::new(allowance_bytes),
        }
    }

    /// Fails if the routes do not fit into the budget. A version is never admitted in part, since
    /// the routes that are missing might protect the others.
    fn version(&mut self, declarations: &'a Declarations) -> Result<ResolvedVersion, Problem> {
        let mut assessment = Assessment::of_definitions(declarations, &self.settings.tags);
        let mut warnings: SortedSet<Warning> = declarations.warnings.iter().cloned().collect();
        let mut routes = Vec::new();
        for declared in &declarations.routes {
            let route = self.route(declared, declarations);
            let mut route_warnings = SortedSet::new();
            let admitted = admit(route.clone(), self.settings, &mut route_warnings);
            let confined = admitted
                .as_ref()
                .map_or(&route, |candidate| &candidate.route);
            self.budget.charge(footprint::of_route(confined))?;
            self.budget
                .charge(route_warnings.iter().map(footprint::of_warning).sum())?;
            if let Some(candidate) = admitted {
                assessment.add_route(&candidate);
                routes.push(candidate);
            } else if let Some(refusal) = route_warnings.first() {
                assessment.add_refused_route(&route, refusal.problem.clone());
            }
            warnings.extend(route_warnings);
            for problem in self.lesser_problems.drain(..) {
                warnings.insert(route.warning(problem, Effect::Served));
            }
        }

        conflicts::mark_ties(&mut routes);
        let keeps_copy = conflicts::prefer_tls_routers(&mut routes, self.settings, &mut warnings);
        if keeps_copy {
            for Candidate { route, .. } in &routes {
                self.budget.charge(footprint::of_copy(route))?;
            }
        }
        let profile = ProtectionProfile::of(&routes, declarations.has_unreadable_route());
        let declared = declarations.backends();
        for Candidate { route, .. } in &mut routes {
            backends::limit_to_own(route, &declared, profile.id);
        }
        let is_shared = self.settings.tags.shares_services(self.service_name);
        Ok(ResolvedVersion {
            own: VersionRoutes { routes, profile },
            backends: backends::of_version(&declared, profile.id, is_shared),
            warnings,
            assessment,
            declares_routes: !declarations.routes.is_empty(),
        })
    }

    fn route(&mut self, declared: &'a DeclaredRoute, own: &'a Declarations) -> Route {
        self.parts_left = PARTS_PER_ROUTE_MAX;
        let mut steps = Vec::new();
        let expanded = self.expand(&declared.parts, Some(own), &mut steps);
        let action = expanded.and_then(|()| match &declared.target {
            Target::Action(action) => Ok(action.clone()),
            Target::Service(name) => self.action(name, Some(own)),
        });
        Route {
            origin: declared.origin.clone(),
            priority: declared.priority,
            listeners: declared.listeners.clone(),
            transport: declared.transport,
            condition: declared.condition.clone(),
            tls: declared.tls.clone(),
            steps,
            action: action.unwrap_or_else(Action::Closed),
        }
    }

    /// `own` is None inside another service's chain, whose names this service must not redefine.
    fn expand(
        &mut self,
        parts: &'a [Part],
        own: Option<&'a Declarations>,
        steps: &mut Vec<Step>,
    ) -> Result<(), Problem> {
        for part in parts {
            self.parts_left = self.parts_left.checked_sub(1).ok_or_else(|| match part {
                Part::Middleware(Reference::Catalog(name)) => Problem::EndlessChain(name.clone()),
                _ => Problem::TooMany {
                    what: "middlewares",
                    max: PARTS_PER_ROUTE_MAX,
                },
            })?;
            match part {
                Part::Closed(problem) => return Err(problem.clone()),
                Part::Step(step) => {
                    claims::check_step(step, &self.settings.tags)?;
                    self.copy(step, steps)?;
                }
                Part::ErrorPages(pages) => match self.error_pages(pages, own) {
                    Ok(step) => self.copy(&step, steps)?,
                    Err(problem) => self
                        .lesser_problems
                        .push(Problem::NoErrorPages(problem.into())),
                },
                Part::Middleware(Reference::Operator(name)) => {
                    let unknown = || Problem::UnknownOperatorMiddleware(name.clone());
                    let settings = self.settings;
                    for step in settings.middlewares.get(name).ok_or_else(unknown)? {
                        self.copy(step, steps)?;
                    }
                }
                Part::Middleware(Reference::Catalog(name)) => {
                    let (inner, own) = self.middleware(name, own)?;
                    self.expand(inner, own, steps)?;
                }
            }
        }
        Ok(())
    }

    fn copy(&mut self, step: &Step, steps: &mut Vec<Step>) -> Result<(), Problem> {
        self.budget.charge(footprint::of_step(step))?;
        steps.push(step.clone());
        Ok(())
    }

    /// The parts of a middleware, and `own` if it belongs to this service.
    fn middleware(
        &mut self,
        name: &str,
        own: Option<&'a Declarations>,
    ) -> Result<(&'a [Part], Option<&'a Declarations>), Problem> {
        let latest = self.middlewares.get(name).copied();
        if let Some(middleware) = own.and_then(|own| own.middlewares.get(name).or(latest)) {
            return Ok((&middleware.parts, own));
        }
        match self.foreign(Name::Middleware(name.to_owned())) {
            Ok(Definition::Middleware(middleware)) => Ok((&middleware.parts, None)),
            Err(Undefined::Ambiguous) => Err(Problem::AmbiguousReference(name.to_owned())),
            Err(Undefined::NotShared) => Err(Problem::NotShared(name.to_owned())),
            _ => Err(Problem::UnknownMiddleware(name.to_owned())),
        }
    }

    /// Looks up the Traefik service that serves error pages.
    fn error_pages(
        &mut self,
        declared: &ErrorPages,
        own: Option<&'a Declarations>,
    ) -> Result<Step, Problem> {
        let name = &declared.backend.service;
        let action = self.action(name, own)?;
        claims::check_action(&action)?;
        let backend = action.backends().next();
        let backend = backend.ok_or_else(|| Problem::UnknownService(name.clone()))?;
        if backend.is_mesh && self.settings.mesh_service.is_none() {
            return Err(Problem::NeedsSetting("mesh_service"));
        }
        Ok(Step::ErrorPages(Box::new(ErrorPages {
            backend: backend.clone(),
            ..declared.clone()
        })))
    }

    fn action(&mut self, name: &str, own: Option<&'a Declarations>) -> Result<Action, Problem> {
        if let Some(action) = own.and_then(|own| own.services.get(name)) {
            return Ok(action.clone());
        }
        if let Some(of_other_version) = own.and(self.services.get(name).copied()) {
            return Ok(backends::borrow(of_other_version));
        }
        match self.foreign(Name::Service(name.to_owned())) {
            Ok(Definition::Service(action)) => Ok(backends::borrow(action)),
            Err(Undefined::Ambiguous) => Err(Problem::AmbiguousReference(name.to_owned())),
            Err(Undefined::NotShared) => Err(Problem::NotShared(name.to_owned())),
            _ => Err(Problem::UnknownService(name.to_owned())),
        }
    }

    fn foreign(&mut self, name: Name) -> Result<&'a Definition, Undefined> {
        let definition = self
            .names
            .definition(&name, self.suppliers, &self.settings.tags);
        self.foreign_names.insert(name);
        definition
    }
}

/// Refuses the routes that use a Traefik service from another version's tags, unless some instance
/// makes it available. An instance does that only if it is unprotected, or if `traefik_shared_from`
/// lists its service.
fn refuse_protected_targets(versions: &mut SortedMap<usize, ResolvedVersion>, service: &str) {
    let is_borrowed = |key: &BackendKey| key.service == service && key.protection.is_none();
    let all = versions.values().flat_map(|version| &version.backends);
    let borrowed: SortedSet<BackendKey> = all.filter(|key| is_borrowed(key)).cloned().collect();
    for version in versions.values_mut() {
        version.refuse_backends(|key| is_borrowed(key) && !borrowed.contains(key));
    }
}

/// Applies the operator's rules to a route. Returns `None` if they refuse it.
fn admit(
    mut route: Route,
    settings: &Settings,
    warnings: &mut SortedSet<Warning>,
) -> Option<Candidate> {
    let mut problems = Vec::new();
    let is_admitted = claims::admit(&mut route, settings, &mut problems);
    let effect = if is_admitted {
        Effect::Served
    } else {
        Effect::Dropped
    };
    warnings.extend(
        problems
            .into_iter()
            .map(|problem| route.warning(problem, effect)),
    );
    if !is_admitted {
        return None;
    }
    let lacks_listener = matches!(route.action, Action::Closed(Problem::UnknownListener(_)));
    if let Err(problem) = claims::check_route(&route, settings) {
        warnings.insert(route.warning(problem.clone(), Effect::Closed));
        route.steps = Vec::new();
        route.action = Action::Closed(problem);
    }
    let mut candidate = Candidate::new(route);
    candidate.circumstances.lacks_listener = lacks_listener;
    Some(candidate)
}

/// The most middlewares and steps of one route, counting the contents of its chains. This limit
/// also ends a chain that contains itself.
const PARTS_PER_ROUTE_MAX: usize = 64;
