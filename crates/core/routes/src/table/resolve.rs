//! Turns what the instances of one service declare into routes: follows the names of middlewares
//! and services, settles disagreements among the instances, and applies the operator's rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::Order as _;
use tribune_sorted::{SortedMap, SortedSet};

use super::faults::{self, Assessment};
use super::memory::Budget;
use super::merge::{Candidate, MatchKey, warning};
use super::names::{Definition, Name, Names, Suppliers, Undefined};
use super::service::Service;
use super::versions::settle;
use super::yielding::{Precedence, TlsRouters};
use super::{claims, footprint};
use crate::model::{
    Action, Declarations, DeclaredRoute, Effect, Middleware, Origin, Part, Problem, Reference,
    Route, Step, Target, Warning,
};
use crate::settings::{Settings, likely_mistakes};

/// The routes of one service, before they are merged with other services' routes.
#[derive(Default)]
pub(super) struct Resolved {
    /// For each key, the latest instance's routes come first. All are healthy, or none is.
    pub routes: SortedMap<Arc<MatchKey>, Vec<Candidate>>,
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
struct StayingVersions<'a> {
    deciding: SortedMap<usize, ResolvedVersion<'a>>,
    unhealthy: SortedMap<usize, ResolvedVersion<'a>>,
    /// True if no healthy version has a route. The unhealthy versions then decide too.
    is_down: bool,
}

/// The routes of one version of a service, before its versions are merged.
struct ResolvedVersion<'a> {
    declarations: &'a Declarations,
    routes: Vec<Route>,
    assessment: Assessment,
}

struct Resolver<'a> {
    /// The latest usable definition of each of the service's own names.
    middlewares: SortedMap<&'a str, &'a Middleware>,
    services: SortedMap<&'a str, &'a Action>,
    settings: &'a Settings,
    names: &'a Names,
    suppliers: Suppliers,
    foreign_names: SortedSet<Name>,
    /// Of the current route.
    parts_left: usize,
    budget: Budget,
    /// The guards in the versions of each router so far.
    guards: SortedMap<Origin, RouterGuards>,
}

/// Each version of a router may get a copy of another version's guards.
#[derive(Default)]
struct RouterGuards {
    version_count: usize,
    largest_bytes: usize,
}

impl WithdrawnVersions {
    /// None if all versions of the service have identical definitions. Other services then keep
    /// the protections that they borrow, even if this service's routes exceed its memory limit.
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
            resolved.add(Candidate {
                route: route.clone(),
                precedence: Precedence::default(),
            });
        }
        resolved
    }

    pub fn of_service(inputs: Inputs<'_>, withdrawn: &WithdrawnVersions) -> Resolved {
        let settings = inputs.settings;
        let resolver = Resolver::new(inputs, Suppliers::Staying, &withdrawn.positions);
        let mut resolved = Resolved::default();
        let staying = resolved.choose_versions(inputs, resolver);
        for version in staying.unhealthy.into_values() {
            resolved.add_warnings_of(version, settings);
        }
        resolved.add_versions(staying.deciding, staying.is_down, settings);
        resolved.mark_plain_routers(settings);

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
            && self.warnings.is_empty()
            && self.foreign_names.is_empty()
            && self.demand_bytes == 0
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
    ) -> StayingVersions<'a> {
        let service = inputs.service;
        let versions = self.resolve_within_budget(inputs, resolver);
        let has_healthy_route = versions
            .iter()
            .any(|(position, version)| service.is_healthy(*position) && !version.routes.is_empty());
        let is_down = !has_healthy_route;
        let (mut deciding, unhealthy): (SortedMap<_, _>, SortedMap<_, _>) = versions
            .into_iter()
            .partition(|(position, _)| is_down || service.is_healthy(*position));

        let mut oldest_first: Vec<(usize, &Assessment)> = service
            .oldest_first()
            .iter()
            .filter_map(|position| Some((*position, &deciding.get(position)?.assessment)))
            .collect();
        // Unhealthy versions decide only if the healthy ones have no routes, so they come first.
        oldest_first.order_by_key(|(position, _)| service.is_healthy(*position));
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
    ) -> SortedMap<usize, ResolvedVersion<'a>> {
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

    /// Adds only the warnings of a version whose routes do not count.
    fn add_warnings_of(&mut self, version: ResolvedVersion<'_>, settings: &Settings) {
        self.warnings
            .extend(version.declarations.warnings.iter().cloned());
        for route in version.routes {
            admit(route, Effect::Dropped, settings, &mut self.warnings);
        }
    }

    /// The versions are keyed by their positions in the service.
    fn add_versions(
        &mut self,
        versions: SortedMap<usize, ResolvedVersion<'_>>,
        is_down: bool,
        settings: &Settings,
    ) {
        let mut declared = Vec::new();
        for (
            position,
            ResolvedVersion {
                declarations,
                routes,
                ..
            },
        ) in versions
        {
            self.warnings.extend(declarations.warnings.iter().cloned());
            declared.extend(routes.into_iter().map(|route| (position, route)));
        }
        for route in settle(declared, is_down, &mut self.warnings) {
            if let Some(Candidate { route, precedence }) =
                admit(route, Effect::Closed, settings, &mut self.warnings)
            {
                self.add(Candidate {
                    route,
                    precedence: Precedence {
                        is_down,
                        ..precedence
                    },
                });
            }
        }
    }

    fn mark_plain_routers(&mut self, settings: &Settings) {
        let mut secure = TlsRouters::default();
        for candidates in self.routes.values() {
            for own in candidates {
                secure.add(&own.route);
            }
        }
        for candidates in self.routes.values_mut() {
            for Candidate { route, precedence } in candidates {
                if secure.are_hidden_by(route, settings) {
                    precedence.hides_tls_router = true;
                    self.warnings
                        .insert(warning(route, Problem::HidesTlsRouter, Effect::Served));
                }
            }
        }
    }

    fn add(&mut self, candidate: Candidate) {
        let key = Arc::new(MatchKey::of(&candidate.route));
        // Most keys have only one route.
        let routes = self
            .routes
            .entry(key)
            .or_insert_with(|| Vec::with_capacity(1));
        if routes.last() != Some(&candidate) {
            routes.push(candidate);
        }
    }
}

impl<'a> Resolver<'a> {
    /// The service's own versions at the positions in `left_out` supply no definitions.
    fn new(inputs: Inputs<'a>, suppliers: Suppliers, left_out: &BTreeSet<usize>) -> Resolver<'a> {
        let Inputs {
            service,
            settings,
            names,
            allowance_bytes,
            ..
        } = inputs;
        Resolver {
            middlewares: service.middlewares(left_out, &settings.tags),
            services: service.traefik_services(left_out),
            settings,
            names,
            suppliers,
            foreign_names: SortedSet::new(),
            parts_left: 0,
            budget: Budget::new(allowance_bytes),
            guards: SortedMap::new(),
        }
    }

    /// Fails if the routes do not fit into the budget. A version is never admitted in part, since
    /// the routes that are missing might protect the others.
    fn version(&mut self, declarations: &'a Declarations) -> Result<ResolvedVersion<'a>, Problem> {
        let mut assessment = Assessment::of_definitions(declarations, &self.settings.tags);
        let mut routes = Vec::new();
        for declared in &declarations.routes {
            let route = self.route(declared, declarations);
            // This copy is only measured and assessed. The route itself is admitted later, after it
            // has been merged with the other versions.
            let mut warnings = SortedSet::new();
            let admitted = admit(route.clone(), Effect::Closed, self.settings, &mut warnings);
            let confined = admitted
                .as_ref()
                .map_or(&route, |candidate| &candidate.route);
            self.budget.charge(footprint::of_route(confined))?;
            self.budget
                .charge(warnings.iter().map(footprint::of_warning).sum())?;
            self.charge_inherited_guards(&route)?;
            if let Some(candidate) = &admitted {
                assessment.add_route(candidate);
            } else if let Some(refusal) = warnings.into_iter().next() {
                assessment.add_refused_route(&route, refusal.problem);
            }
            routes.push(route);
        }
        Ok(ResolvedVersion {
            declarations,
            routes,
            assessment,
        })
    }

    /// Charges for the case that every version of a router gets the largest guards of any.
    fn charge_inherited_guards(&mut self, route: &Route) -> Result<(), Problem> {
        let own_guards = route.steps.iter().filter(|step| step.protects());
        let own_bytes: usize = own_guards.map(footprint::of_step).sum();
        let guards = self.guards.entry(route.origin.clone()).or_default();
        let largest_bytes = guards.largest_bytes.max(own_bytes);
        let growth_of_earlier_versions =
            guards.version_count * (largest_bytes - guards.largest_bytes);
        let growth_of_this_version = largest_bytes - own_bytes;
        self.budget
            .charge(growth_of_earlier_versions + growth_of_this_version)?;
        guards.version_count += 1;
        guards.largest_bytes = largest_bytes;
        Ok(())
    }

    fn route(&mut self, declared: &'a DeclaredRoute, own: &'a Declarations) -> Route {
        self.parts_left = PARTS_PER_ROUTE_MAX;
        let mut steps = Vec::new();
        let expanded = self.expand(&declared.parts, Some(own), &mut steps);
        let action = expanded.and_then(|()| match &declared.target {
            Target::Action(action) => Ok(action.clone()),
            Target::Service(name) => self.action(name, own),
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

    fn action(&mut self, name: &str, own: &'a Declarations) -> Result<Action, Problem> {
        if let Some(action) = own.services.get(name).or(self.services.get(name).copied()) {
            return Ok(action.clone());
        }
        match self.foreign(Name::Service(name.to_owned())) {
            Ok(Definition::Service(action)) => Ok(action.clone()),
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

/// None if the operator's rules refuse the route. `if_closed` is the effect in the warning about a
/// closed one.
fn admit(
    mut route: Route,
    if_closed: Effect,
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
            .map(|problem| warning(&route, problem, effect)),
    );
    if !is_admitted {
        return None;
    }
    let is_unplaced = matches!(route.action, Action::Closed(Problem::UnknownListener(_)));
    if let Err(problem) = claims::check_route(&route, settings) {
        warnings.insert(warning(&route, problem.clone(), if_closed));
        route.steps = Vec::new();
        route.action = Action::Closed(problem);
    }
    Some(Candidate {
        route,
        precedence: Precedence {
            is_unplaced,
            ..Precedence::default()
        },
    })
}

/// Including the parts of all chains. It also ends a chain that contains itself.
const PARTS_PER_ROUTE_MAX: usize = 64;
