//! Calls in the mesh that fail. They are a problem of their own only if nothing else explains them,
//! and then one for the service at the end of a chain of failing calls.

use std::collections::BTreeMap;

use tribune_state::ServiceName;
use tribune_state::acl::Resource;
use tribune_state::config_entry::WILDCARD;

use crate::facts::{Facts, FailingCalls};
use crate::finding::{Finding, cut_name};
use crate::history::{Dependency, History};
use crate::report::{ProblemKind, Severity};
use crate::viewer::Viewer;

/// A longer chain of failing calls gets more than one entry.
const CHAIN_LENGTH_MAX: usize = 16;

pub(crate) fn add(
    findings: &mut Vec<Finding>,
    facts: &Facts,
    history: &History,
    viewer: Viewer<'_>,
) {
    let pairs = shown_pairs(facts, viewer);
    if pairs.is_empty() {
        return;
    }
    // Nodes come first in the list, so the problem of a service itself replaces theirs.
    let mut explained = BTreeMap::new();
    for (position, finding) in findings.iter().enumerate() {
        explained.extend(finding.effects.breaks.iter().map(|name| (name.clone(), position)));
    }
    let callees = pairs.iter().map(|pair| (folded(&pair.source), folded(&pair.destination)));
    let callees = BTreeMap::from_iter(callees.filter(|(source, _)| source.as_str() != WILDCARD));
    let mut by_origin = BTreeMap::<ServiceName, Vec<&FailingCalls>>::new();
    for pair in pairs {
        let origin = origin(folded(&pair.destination), &callees, &explained);
        by_origin.entry(origin).or_default().push(pair);
    }
    for (origin, mut pairs) in by_origin {
        if let Some(cause) = explained.get(&origin).and_then(|at| findings.get_mut(*at)) {
            add_callers(cause, &pairs);
            continue;
        }
        let dependency = Dependency::Service(origin.clone());
        pairs.retain(|pair| !history.is_aftermath(&dependency, pair.since_ms));
        findings.extend(of_service(&origin, &pairs));
    }
}

fn shown_pairs<'a>(facts: &'a Facts, viewer: Viewer<'_>) -> Vec<&'a FailingCalls> {
    let filter = viewer.filter();
    let shows = |name: &str| match name {
        WILDCARD => viewer.reads_all(Resource::Service),
        name => filter.shows(Resource::Service, name),
    };
    let all = facts.leader.calls.iter().flatten().filter(|_| !viewer.audience.blocks_calls);
    all.filter(|pair| shows(&pair.source) && shows(&pair.destination)).collect()
}

/// Follows failing calls from a service to the first one that has another problem, or whose own
/// calls succeed. All services of a circle lead to the same one.
fn origin(
    mut service: ServiceName,
    callees: &BTreeMap<ServiceName, ServiceName>,
    explained: &BTreeMap<ServiceName, usize>,
) -> ServiceName {
    let mut chain = Vec::new();
    while let Some(callee) = callees.get(&service)
        && !explained.contains_key(&service)
        && chain.len() < CHAIN_LENGTH_MAX
    {
        if let Some(start) = chain.iter().position(|earlier| *earlier == service) {
            return chain.into_iter().skip(start).min().unwrap_or(service);
        }
        chain.push(std::mem::replace(&mut service, callee.clone()));
    }
    service
}

fn of_service(service: &ServiceName, pairs: &[&FailingCalls]) -> Option<Finding> {
    let is_direct = |pair: &FailingCalls| folded(&pair.destination) == *service;
    let worst = pairs.iter().max_by_key(|pair| (is_direct(pair), pair.errors))?;
    let FailingCalls { source, destination, errors, requests, cause, .. } = worst;
    let cause = format!(
        "{cause}: {errors} of {requests} calls from {} failed in the last minute",
        cut_name(source)
    );
    let mut finding = Finding::warning(ProblemKind::CallsFailing, service.as_str()).because(&cause);
    finding.subject.service.clone_from(destination);
    finding.subject.caller.clone_from(source);
    finding.note_time(pairs.iter().map(|pair| pair.since_ms).min());
    add_callers(&mut finding, pairs);
    Some(finding)
}

/// Users notice failing calls, so these make any problem critical.
fn add_callers(finding: &mut Finding, pairs: &[&FailingCalls]) {
    finding.effects.callers.extend(pairs.iter().map(|pair| pair.source.clone()));
    finding.severity = Severity::Critical;
}

fn folded(name: &str) -> ServiceName {
    ServiceName::from(name).folded()
}
