//! The rule for conflicts as the manual states it, written without any regard for speed.
//! `promises` compares the real table with it.

use std::cmp::Reverse;
use std::collections::BTreeSet;

#[derive(Clone, Debug)]
pub struct Instance {
    pub service: &'static str,
    pub is_healthy: bool,
    /// Sorted by name.
    pub routers: Vec<Router>,
}

#[derive(Clone, Debug)]
pub struct Router {
    pub name: &'static str,
    pub prefix: &'static str,
    /// Routers with different prefixes never have the same priority.
    pub priority: usize,
    /// The names of middlewares. `unknown` is a mistake, and the `login`s are authentication.
    pub protections: Vec<&'static str>,
    pub has_tls: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    NoRoute,
    Disabled,
    Forward {
        protections: Vec<&'static str>,
        /// Positions in the list of all instances.
        instances: BTreeSet<usize>,
    },
}

/// What one or more services do with the requests of one priority.
#[derive(Clone)]
struct Offer {
    services: Vec<&'static str>,
    router: Router,
    is_healthy: bool,
    outcome: Outcome,
}

/// Routes a plain HTTP request. The instances are in the order of their registration.
pub fn route(all: &[Instance], path: &str) -> Outcome {
    let counting = (0..all.len()).filter(|id| counts(all, *id));
    let routers = counting.flat_map(|id| &all[id].routers);
    let matching = routers.filter(|router| path.starts_with(router.prefix));
    let priorities: BTreeSet<_> = matching.map(|router| Reverse(router.priority)).collect();
    let offers: Vec<Offer> = (priorities.iter())
        .map(|Reverse(priority)| offer_of_all(all, *priority))
        .collect();

    // A route that cannot serve keeps its requests, unless its service is replaced.
    let works = |offer: &&Offer| offer.is_healthy && offer.outcome != Outcome::Disabled;
    let reaches = |offer: &Offer, service| match &offer.outcome {
        Outcome::Forward { instances, .. } => {
            instances.iter().any(|id| all[*id].service == service)
        }
        _ => false,
    };
    let is_replaced = |service| {
        let own = || offers.iter().filter(|own| own.services.contains(&service));
        let mut rivals = offers
            .iter()
            .filter(works)
            .filter(|rival| !reaches(rival, service));
        rivals.any(|rival| own().any(|own| own.router.prefix == rival.router.prefix))
    };
    let takes_over = |next: &Offer, service| {
        let best = offers
            .iter()
            .find(|own| own.services.contains(&service))
            .unwrap();
        let stays_protected =
            next.router.prefix == best.router.prefix || restricts_like(next, best);
        stays_protected && is_replaced(service) && !reaches(next, service)
    };
    let passed_over = offers.iter().take_while(|offer| !works(offer));
    let mut services = passed_over.flat_map(|offer| &offer.services);
    let next = offers.iter().find(works);
    let successor = next.filter(|next| services.all(|service| takes_over(next, *service)));
    let winner = successor.or(offers.first());
    winner.map_or(Outcome::NoRoute, |offer| offer.outcome.clone())
}

fn restricts_like(offer: &Offer, other: &Offer) -> bool {
    let kinds = |offer: &Offer| match &offer.outcome {
        Outcome::Forward { protections, .. } => {
            Some(protections.iter().map(is_login).collect::<BTreeSet<_>>())
        }
        _ => None,
    };
    kinds(offer)
        .zip(kinds(other))
        .is_some_and(|(own, others)| own.is_superset(&others))
}

/// An instance counts unless another one of its service is healthier, or as healthy and correct.
pub fn counts(all: &[Instance], id: usize) -> bool {
    let flaws = |instance: &Instance| (!instance.is_healthy, instance.routers.iter().any(is_bad));
    let mut siblings = all.iter().filter(|other| other.service == all[id].service);
    siblings.all(|other| flaws(other) >= flaws(&all[id]))
}

/// The best service wins. Routers with its name share the route, and must be equal to do so.
fn offer_of_all(all: &[Instance], priority: usize) -> Offer {
    let services: BTreeSet<_> = all.iter().map(|instance| instance.service).collect();
    let offers = services
        .iter()
        .filter_map(|service| offer_of(all, service, priority));
    let offers: Vec<Offer> = offers.collect();
    let flaws = |offer: &Offer| (offer.outcome == Outcome::Disabled, !offer.is_healthy);
    let best = offers.iter().min_by_key(|offer| flaws(offer)).unwrap();
    let mut merged = best.clone();
    merged.services = offers.iter().map(|offer| offer.services[0]).collect();
    let is_peer =
        |peer: &&Offer| flaws(peer) == flaws(best) && peer.router.name == best.router.name;
    for peer in offers.iter().filter(is_peer) {
        match (&mut merged.outcome, &peer.outcome) {
            (
                Outcome::Forward {
                    protections,
                    instances,
                },
                Outcome::Forward {
                    protections: others,
                    instances: more,
                },
            ) if peer.router.protections == best.router.protections => {
                add_missing(protections, others.iter().copied());
                instances.extend(more);
            }
            _ => merged.outcome = Outcome::Disabled,
        }
    }
    merged
}

/// The instances that declare a route share it, and it applies the protections of all of them. An
/// instance whose login differs from a newer one's stays out.
fn offer_of(all: &[Instance], service: &'static str, priority: usize) -> Option<Offer> {
    let is_own = |id: &usize| all[*id].service == service && counts(all, *id);
    let newest_first: Vec<usize> = (0..all.len()).rev().filter(is_own).collect();
    let declared = |id: usize| {
        all[id]
            .routers
            .iter()
            .filter(|own| own.priority == priority)
    };
    let declaring = || {
        newest_first
            .iter()
            .copied()
            .filter(|id| declared(*id).count() > 0)
    };
    let mut protections = Vec::new();
    let mut members = Vec::new();
    for id in declaring().filter(|id| !declared(*id).any(is_bad)) {
        let mut wanted = Vec::new();
        for router in declared(id) {
            add_unless_second_login(&mut wanted, &router.protections);
        }
        if !add_unless_second_login(&mut protections, &wanted) {
            continue;
        }
        members.push(id);
    }

    let leader = members.first().copied().or(declaring().next())?;
    let instances = with_older_versions(all, &newest_first, &members, priority, &protections);
    Some(Offer {
        services: vec![service],
        router: declared(leader).next()?.clone(),
        is_healthy: all[leader].is_healthy,
        outcome: if members.is_empty() {
            Outcome::Disabled
        } else {
            Outcome::Forward {
                protections,
                instances,
            }
        },
    })
}

/// A route also leads to the instances that protect themselves just as one of its `members` does,
/// and a changed router to its older instances, if all of their routes are protected no better.
fn with_older_versions(
    all: &[Instance],
    newest_first: &[usize],
    members: &[usize],
    priority: usize,
    applied: &[&str],
) -> BTreeSet<usize> {
    let named = |id: usize, name| all[id].routers.iter().find(|router| router.name == name);
    let mut reached = members.to_vec();
    for &member in members {
        for router in all[member]
            .routers
            .iter()
            .filter(|router| router.priority == priority)
        {
            let mut versions = newest_first
                .iter()
                .copied()
                .filter(|id| named(*id, router.name).is_some());
            let is_applied = router.protections.iter().all(|name| applied.contains(name));
            if versions.next() != Some(member) || !is_applied {
                continue;
            }
            let is_covered =
                |names: &[&str]| names.iter().all(|name| router.protections.contains(name));
            let has_changed = |id: &usize| named(*id, router.name).unwrap().priority != priority;
            reached.extend(
                versions
                    .filter(has_changed)
                    .filter(|id| uniform_protections(&all[*id]).is_some_and(is_covered)),
            );
        }
    }
    let is_reached = |id: &usize| {
        reached
            .iter()
            .any(|other| protect_alike(&all[*id], &all[*other]))
    };
    newest_first.iter().copied().filter(is_reached).collect()
}

fn protect_alike(one: &Instance, other: &Instance) -> bool {
    let outline = |instance: &Instance| {
        let routers = instance.routers.iter();
        let mut outline: Vec<_> = routers
            .map(|own| (own.priority, own.protections.clone()))
            .collect();
        outline.sort();
        outline
    };
    match uniform_protections(one) {
        Some(protections) => uniform_protections(other) == Some(protections),
        None => outline(one) == outline(other),
    }
}

fn uniform_protections(instance: &Instance) -> Option<&[&'static str]> {
    let first = &instance.routers[0].protections;
    let is_alike = |router: &Router| router.protections == *first && !is_bad(router);
    instance.routers.iter().all(is_alike).then_some(first)
}

fn add_unless_second_login(names: &mut Vec<&'static str>, more: &[&'static str]) -> bool {
    let adds_login = more
        .iter()
        .any(|name| is_login(name) && !names.contains(name));
    let fits = !(adds_login && names.iter().any(is_login));
    if fits {
        add_missing(names, more.iter().copied());
    }
    fits
}

fn add_missing(names: &mut Vec<&'static str>, more: impl Iterator<Item = &'static str>) {
    for name in more {
        if !names.contains(&name) {
            names.push(name);
        }
    }
}

pub fn is_bad(router: &Router) -> bool {
    router.protections.contains(&"unknown")
}

fn is_login(name: &&str) -> bool {
    name.starts_with("login")
}
