//! Makes one route of all that are declared for exactly the same requests. Fabio's form a pool.
//! Traefik's do so only if they are one router with one service; otherwise they conflict.
//! The route of a healthy instance comes before the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::CollectOrdered as _;
use tribune_sorted::SortedSet;

use super::yielding::Precedence;
use super::{Entry, guards};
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

/// The services that declare routes for exactly the same requests, and their merged route.
#[derive(Clone, Default)]
pub(super) struct Group {
    pub services: Arc<BTreeSet<String>>,
    pub entry: Option<Arc<Entry>>,
    pub warnings: Arc<SortedSet<Warning>>,
}

/// A route as one service declares it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Candidate {
    pub route: Route,
    pub precedence: Precedence,
}

/// The route for one spelling of a path. Two routes that do the same count as one.
pub(super) struct Choice<'a>(pub Option<&'a Arc<Entry>>);

impl PartialEq for Choice<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self.0, other.0) {
            (Some(one), Some(other)) => {
                one.id == other.id || does_the_same(&one.route, &other.route)
            }
            (one, other) => one.is_none() && other.is_none(),
        }
    }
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
pub(super) fn merge(candidates: &[&Candidate]) -> Option<(Candidate, SortedSet<Warning>)> {
    let first = *candidates.first()?;
    let mut warnings = SortedSet::new();
    let (route, mut precedence) = match first.route.origin {
        _ if candidates.len() == 1 => (first.route.clone(), first.precedence.clone()),
        Origin::Fabio { .. } => {
            let members = pool_members(candidates, &mut warnings);
            // A pool that yields might lead to the very service whose closed route it has left out.
            let has_closed = |all: &[&Candidate]| all.iter().any(|one| one.route.is_closed());
            let is_down = members.iter().all(|member| member.precedence.is_down)
                && has_closed(candidates) == has_closed(&members);
            let routes: Vec<_> = members.iter().map(|member| &member.route).collect();
            let route = pool(routes.first()?, &routes, &mut warnings);
            (
                route,
                Precedence {
                    is_down,
                    ..first.precedence.clone()
                },
            )
        }
        _ => {
            let rivals = eligible_routers(candidates, &mut warnings);
            let leader = rivals
                .iter()
                .copied()
                .find(|one| !one.precedence.is_down)
                .unwrap_or(first);
            (
                router(leader, &rivals, &mut warnings),
                router_standing(leader, &rivals),
            )
        }
    };
    precedence.is_unplaced = candidates
        .iter()
        .all(|candidate| candidate.precedence.is_unplaced);
    let replaced = candidates
        .iter()
        .filter(|one| one.precedence.is_down && !precedence.is_down);
    let replaced = replaced
        .filter_map(|one| one.route.origin.service())
        .collect_set();
    precedence.replaced = replaced.into_iter().map(str::to_owned).collect();
    Some((Candidate { route, precedence }, warnings))
}

/// A service whose route is closed or down leaves the pool to the others.
fn pool_members<'a>(
    all: &[&'a Candidate],
    warnings: &mut SortedSet<Warning>,
) -> Vec<&'a Candidate> {
    let closed = all.iter().filter(|member| member.route.is_closed());
    let closed: SortedSet<_> = closed.map(|member| member.route.origin.service()).collect();
    let (left_out, mut members): (Vec<&Candidate>, Vec<&Candidate>) = all
        .iter()
        .copied()
        .partition(|member| closed.contains(&member.route.origin.service()));
    let Some(first) = members.first() else {
        return left_out;
    };
    let left_out = left_out.iter().filter(|member| !member.precedence.is_down);
    warnings.extend(left_out.map(|member| conflict(&member.route, &first.route, Effect::Dropped)));
    if members.iter().any(|member| !member.precedence.is_down) {
        members.retain(|member| !member.precedence.is_down);
    }
    members
}

/// Returns the routers that compete for the requests. A service whose router is closed leaves them
/// to a healthy service whose router is open.
fn eligible_routers<'a>(
    all: &[&'a Candidate],
    warnings: &mut SortedSet<Warning>,
) -> Vec<&'a Candidate> {
    let mut exclusions = SortedSet::new();
    let members = pool_members(all, &mut exclusions);
    // A closed or unhealthy router is among the members only if there is no better one.
    let lacks_working_router = members
        .iter()
        .any(|member| member.route.is_closed() || member.precedence.is_down);
    if lacks_working_router {
        return all.to_vec();
    }
    warnings.extend(exclusions);
    members
}

/// A pool has the protections of all its members, since a request may reach any of them.
fn pool(first: &Route, routes: &[&Route], warnings: &mut SortedSet<Warning>) -> Route {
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
    }
    pool
}

/// Of routers with different names, the leader keeps the requests. It also gets the protections of
/// its services' other routers, which may be versions of it and lead to the same instances.
fn router(leader: &Candidate, all: &[&Candidate], warnings: &mut SortedSet<Warning>) -> Route {
    let first = &leader.route;
    let mut merged = first.clone();
    let pool_name = |route: &Route| route.action.backends().next().map(|key| key.subset.clone());
    let is_own = |route: &Route| route.origin.service() == first.origin.service();
    for Candidate { route, .. } in peers(leader, all) {
        // Its instances may still get requests, as they do while their agent restarts.
        let is_older = leader.precedence.is_down && is_own(route);
        if subject(route) != subject(first) {
            let is_hidden = !does_the_same(route, first);
            warnings.extend(is_hidden.then(|| conflict(route, first, Effect::Dropped)));
            continue;
        }
        let fits = (&route.steps, &route.tls) == (&first.steps, &first.tls)
            && pool_name(route) == pool_name(first)
            && (route.action == first.action || add_splits(&mut merged.action, &route.action));
        if fits {
            continue;
        }
        if is_older {
            add_splits(&mut merged.action, &route.action);
            warnings.insert(conflict(route, first, Effect::Served));
            continue;
        }
        warnings.insert(conflict(first, route, Effect::Closed));
        warnings.insert(conflict(route, first, Effect::Closed));
        let problem = conflict(first, route, Effect::Closed).problem;
        return Route {
            steps: Vec::new(),
            action: Action::Closed(problem),
            ..merged
        };
    }
    let members: SortedSet<_> = pooled(leader, all)
        .map(|one| one.route.origin.service())
        .collect();
    for own in all
        .iter()
        .filter(|one| members.contains(&one.route.origin.service()))
    {
        guards::inherit(&mut merged, &own.route);
    }
    merged
}

fn router_standing(leader: &Candidate, all: &[&Candidate]) -> Precedence {
    let routes = peers(leader, all).map(|peer| &peer.route);
    let others = routes.filter(|route| route.origin.service() != leader.route.origin.service());
    Precedence {
        hides_tls_router: pooled(leader, all).any(|one| one.precedence.hides_tls_router),
        peers: others.cloned().collect(),
        ..leader.precedence.clone()
    }
}

/// The healthy routers, or all if none is healthy.
fn peers<'a>(leader: &Candidate, all: &[&'a Candidate]) -> impl Iterator<Item = &'a Candidate> {
    all.iter()
        .copied()
        .filter(move |one| one.precedence.is_down == leader.precedence.is_down)
}

/// The routers that add their instances to the leader's route.
fn pooled<'a>(leader: &Candidate, all: &[&'a Candidate]) -> impl Iterator<Item = &'a Candidate> {
    peers(leader, all).filter(move |peer| subject(&peer.route) == subject(&leader.route))
}

/// Adds the backends of one action to another. False unless both share requests by instance.
pub(super) fn add_splits(action: &mut Action, other: &Action) -> bool {
    let (Action::Forward(pool), Action::Forward(other)) = (action, other) else {
        return false;
    };
    let has_weights = |forward: &Forward| {
        forward
            .splits
            .first()
            .is_some_and(|split| matches!(split.share, Share::Weight(_)))
    };
    if has_weights(pool) || has_weights(other) {
        return false;
    }
    for split in &other.splits {
        // In the order of their keys, so that the order of registrations does not change the route.
        let found = pool
            .splits
            .binary_search_by(|member| member.backend.cmp(&split.backend));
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
    Warning {
        service,
        subject: subject(route).to_owned(),
        problem,
        effect,
    }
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

pub(super) fn subject(route: &Route) -> &str {
    match &route.origin {
        Origin::Fabio { prefix: name, .. } | Origin::Traefik { router: name, .. } => name,
        Origin::Settings { .. } | Origin::Fallback | Origin::Listener { .. } => "",
    }
}
