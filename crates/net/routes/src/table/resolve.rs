//! Turns what the instances of one service declare into routes: follows the names of middlewares
//! and services, settles disagreements among the instances, and applies the operator's rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::claims;
use super::merge::{Candidate, MatchKey, warning};
use super::names::{Definition, Name, Names, Undefined};
use super::service::Service;
use super::versions::settle;
use super::yielding::{Standing, TlsRouters};
use crate::model::{
    Action, Declarations, DeclaredRoute, Effect, Part, Problem, Reference, Route, Step, Target,
    Warning,
};
use crate::settings::{Settings, doubts};

/// The routes of one service, before they are merged with other services' routes.
#[derive(Default)]
pub(super) struct Resolved {
    /// For each key, the latest instance's routes come first. All are healthy, or none is.
    pub routes: BTreeMap<Arc<MatchKey>, Vec<Candidate>>,
    pub warnings: BTreeSet<Warning>,
    /// The names that it has looked for in other services.
    pub foreign_names: BTreeSet<Name>,
}

struct Resolver<'a> {
    /// The latest of each name that the service defines.
    middlewares: BTreeMap<&'a str, &'a Vec<Part>>,
    services: BTreeMap<&'a str, &'a Action>,
    settings: &'a Settings,
    names: &'a Names,
    foreign_names: BTreeSet<Name>,
    /// Of the current route.
    parts_left: usize,
    /// Of the steps of all routes so far.
    step_bytes: usize,
}

impl Resolved {
    pub fn of_settings(settings: &Settings) -> Resolved {
        let mut resolved = Resolved::default();
        resolved.warnings.extend(doubts::warnings(settings));
        for route in &settings.routes {
            resolved.add(Candidate { route: route.clone(), standing: Standing::default() });
        }
        resolved
    }

    pub fn of_service(name: &str, service: &Service, settings: &Settings, names: &Names) -> Self {
        let mut resolver = Resolver::new(service, settings, names);
        let mut resolved = Resolved::default();
        let (mut healthy, mut down) = (Vec::new(), Vec::new());
        for (version, (declarations, is_down)) in service.all_declarations().enumerate() {
            resolved.warnings.extend(declarations.warnings.iter().cloned());
            let declared = declarations.routes.iter();
            let routes = declared.map(|route| (version, resolver.route(route, declarations)));
            if is_down { &mut down } else { &mut healthy }.extend(routes);
        }
        let is_down = healthy.is_empty();
        let (counting, left_out) = if is_down { (down, Vec::new()) } else { (healthy, down) };
        for (_, route) in left_out {
            // Only its warnings count.
            resolved.admit(route, Effect::Dropped, settings);
        }
        for route in settle(counting, is_down, &mut resolved.warnings) {
            if resolved.routes.len() == ROUTES_PER_SERVICE_MAX {
                let problem = Problem::TooMany { what: "routes", max: ROUTES_PER_SERVICE_MAX };
                let (service, subject) = (name.to_owned(), String::new());
                resolved.warnings.insert(Warning {
                    service,
                    subject,
                    problem,
                    effect: Effect::Dropped,
                });
                break;
            }
            if let Some(Candidate { route, standing }) =
                resolved.admit(route, Effect::Closed, settings)
            {
                resolved.add(Candidate { route, standing: Standing { is_down, ..standing } });
            }
        }
        resolved.mark_plain_routers(settings);
        Resolved { foreign_names: resolver.foreign_names, ..resolved }
    }

    pub fn is_empty(&self) -> bool {
        self.routes.is_empty() && self.warnings.is_empty() && self.foreign_names.is_empty()
    }

    /// None if the operator's rules refuse it. `if_closed` is what a warning about that says.
    fn admit(
        &mut self,
        mut route: Route,
        if_closed: Effect,
        settings: &Settings,
    ) -> Option<Candidate> {
        let mut problems = Vec::new();
        let is_admitted = claims::admit(&mut route, settings, &mut problems);
        let effect = if is_admitted { Effect::Served } else { Effect::Dropped };
        self.warnings.extend(problems.into_iter().map(|problem| warning(&route, problem, effect)));
        if !is_admitted {
            return None;
        }
        let is_unplaced = matches!(route.action, Action::Closed(Problem::UnknownListener(_)));
        if let Err(problem) = claims::check_route(&route, settings) {
            self.warnings.insert(warning(&route, problem.clone(), if_closed));
            (route.steps, route.action) = (Vec::new(), Action::Closed(problem));
        }
        Some(Candidate { route, standing: Standing { is_unplaced, ..Standing::default() } })
    }

    fn mark_plain_routers(&mut self, settings: &Settings) {
        let mut secure = TlsRouters::default();
        self.routes.values().flatten().for_each(|own| secure.add(&own.route));
        for Candidate { route, standing } in self.routes.values_mut().flatten() {
            if secure.are_hidden_by(route, settings) {
                standing.hides_tls_router = true;
                self.warnings.insert(warning(route, Problem::HidesTlsRouter, Effect::Served));
            }
        }
    }

    fn add(&mut self, candidate: Candidate) {
        let key = Arc::new(MatchKey::of(&candidate.route));
        // Most keys have only one route.
        let routes = self.routes.entry(key).or_insert_with(|| Vec::with_capacity(1));
        if routes.last() != Some(&candidate) {
            routes.push(candidate);
        }
    }
}

impl<'a> Resolver<'a> {
    fn new(service: &'a Service, settings: &'a Settings, names: &'a Names) -> Resolver<'a> {
        let (mut middlewares, mut services) = (BTreeMap::new(), BTreeMap::new());
        for version in service.declarations() {
            for (name, parts) in &version.middlewares {
                middlewares.entry(name.as_str()).or_insert(parts);
            }
            for (name, action) in &version.services {
                services.entry(name.as_str()).or_insert(action);
            }
        }
        let (foreign_names, parts_left, step_bytes) = Default::default();
        Resolver { middlewares, services, settings, names, foreign_names, parts_left, step_bytes }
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
                _ => Problem::TooMany { what: "middlewares", max: PARTS_PER_ROUTE_MAX },
            })?;
            match part {
                Part::Closed(problem) => return Err(problem.clone()),
                Part::Step(step) => {
                    claims::check_step(step, self.settings)?;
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
        self.step_bytes = self.step_bytes.saturating_add(step.heap_bytes());
        if self.step_bytes > STEP_BYTES_PER_SERVICE_MAX {
            let what = "bytes of middlewares in the routes of the service";
            return Err(Problem::TooMany { what, max: STEP_BYTES_PER_SERVICE_MAX });
        }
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
        if let Some(parts) = own.and_then(|own| own.middlewares.get(name).or(latest)) {
            return Ok((parts, own));
        }
        match self.foreign(Name::Middleware(name.to_owned())) {
            Ok(Definition::Middleware(parts)) => Ok((parts, None)),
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
        let definition = self.names.definition(&name, &self.settings.tags).map(Arc::as_ref);
        self.foreign_names.insert(name);
        definition
    }
}

/// It bounds the time that one change of the catalog can take.
const ROUTES_PER_SERVICE_MAX: usize = 16_384;

/// Including the parts of all chains. It also ends a chain that contains itself.
const PARTS_PER_ROUTE_MAX: usize = 64;
/// Each route has its own copy of a middleware, so a few tags could otherwise fill the memory.
const STEP_BYTES_PER_SERVICE_MAX: usize = 32 << 20;
