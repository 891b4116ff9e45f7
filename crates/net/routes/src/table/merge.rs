//! Makes one route of all that are declared for exactly the same requests. Fabio's form a pool.
//! Traefik's do so only if they are one router with one service; otherwise they conflict.

use std::collections::BTreeSet;

use crate::model::{
    Action, Condition, Effect, Forward, Origin, Priority, Problem, Route, Share, Transport, Warning,
};

/// What decides which requests a route gets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MatchKey {
    priority: Priority,
    transport: Transport,
    listeners: Vec<String>,
    condition: Condition,
}

impl MatchKey {
    pub fn of(route: &Route) -> MatchKey {
        MatchKey {
            priority: route.priority,
            transport: route.transport,
            listeners: route.listeners.clone(),
            condition: route.condition.clone(),
        }
    }
}

/// The routes are in the order of their services' names, and for each the latest comes first.
pub(super) fn merge(routes: &[&Route]) -> Option<(Route, BTreeSet<Warning>)> {
    let first = *routes.first()?;
    let mut warnings = BTreeSet::new();
    let route = match first.origin {
        _ if routes.len() == 1 => first.clone(),
        Origin::Fabio { .. } => pool(first, routes, &mut warnings),
        _ => router(first, routes, &mut warnings),
    };
    Some((route, warnings))
}

/// A pool has the protections of all its members, since a request may reach any of them.
fn pool(first: &Route, routes: &[&Route], warnings: &mut BTreeSet<Warning>) -> Route {
    if let Some(closed) = routes.iter().copied().find(|route| route.is_closed()) {
        let open = routes.iter().filter(|route| !route.is_closed());
        warnings.extend(open.map(|route| conflict(route, closed, Effect::Closed)));
        return closed.clone();
    }
    let forwards = |route: &&Route| matches!(route.action, Action::Forward(_));
    let leader = routes.iter().copied().find(forwards).unwrap_or(first);
    let mut pool = leader.clone();
    for route in routes {
        let is_duplicate = route.action == leader.action && route.steps == leader.steps;
        if !add_splits(&mut pool.action, &route.action) && !is_duplicate {
            warnings.insert(conflict(route, leader, Effect::Dropped));
            continue;
        }
        if route.steps != leader.steps {
            warnings.insert(conflict(route, leader, Effect::Served));
        }
        for step in route.steps.iter().filter(|step| step.protects()) {
            if !pool.steps.contains(step) {
                pool.steps.push(step.clone());
            }
        }
        pool.tls.needs_client_certificate |= route.tls.needs_client_certificate;
    }
    pool
}

/// Of routers with different names, the first keeps the requests.
fn router(first: &Route, routes: &[&Route], warnings: &mut BTreeSet<Warning>) -> Route {
    let (namesakes, others): (Vec<&Route>, Vec<&Route>) =
        routes.iter().copied().partition(|route| subject(route) == subject(first));
    let hidden = others.iter().filter(|route| !does_the_same(route, first));
    warnings.extend(hidden.map(|route| conflict(route, first, Effect::Dropped)));
    let mut merged = first.clone();
    let pool_name = |route: &Route| route.action.backends().next().map(|key| key.subset.clone());
    for route in &namesakes {
        let fits = (&route.steps, &route.tls) == (&first.steps, &first.tls)
            && pool_name(route) == pool_name(first)
            && (route.action == first.action || add_splits(&mut merged.action, &route.action));
        if !fits {
            warnings.insert(conflict(first, route, Effect::Closed));
            warnings.insert(conflict(route, first, Effect::Closed));
            let problem = conflict(first, route, Effect::Closed).problem;
            return Route { steps: Vec::new(), action: Action::Closed(problem), ..merged };
        }
    }
    merged
}

/// Adds the backends of one action to another. False unless both share requests by instance.
pub(super) fn add_splits(action: &mut Action, other: &Action) -> bool {
    let (Action::Forward(pool), Action::Forward(other)) = (action, other) else { return false };
    let has_weights = |forward: &Forward| {
        forward.splits.first().is_some_and(|split| matches!(split.share, Share::Weight(_)))
    };
    if has_weights(pool) || has_weights(other) {
        return false;
    }
    for split in &other.splits {
        // In the order of their keys, so that the order of registrations does not change the route.
        let found = pool.splits.binary_search_by(|member| member.backend.cmp(&split.backend));
        if let Err(position) = found {
            pool.splits.insert(position, split.clone());
        }
    }
    true
}

pub(super) fn does_the_same(one: &Route, other: &Route) -> bool {
    (&one.steps, &one.action) == (&other.steps, &other.action)
        && one.tls.needs_client_certificate == other.tls.needs_client_certificate
}

pub(super) fn warning(route: &Route, problem: Problem, effect: Effect) -> Warning {
    let service = route.origin.service().unwrap_or_default().to_owned();
    Warning { service, subject: subject(route).to_owned(), problem, effect }
}

fn conflict(route: &Route, other: &Route, effect: Effect) -> Warning {
    let problem = match other.origin.service() {
        Some(service) if route.origin.service() != Some(service) => {
            Problem::Conflict(service.to_owned())
        }
        _ => Problem::Disagreement,
    };
    warning(route, problem, effect)
}

fn subject(route: &Route) -> &str {
    match &route.origin {
        Origin::Fabio { prefix: name, .. } | Origin::Traefik { router: name, .. } => name,
        Origin::Settings { .. } | Origin::Fallback => "",
    }
}
