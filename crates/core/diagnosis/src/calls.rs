//! Calls in the mesh that fail. They are a problem of their own only if nothing else explains them,
//! and then one for the service at the end of a chain of failing calls.

use tribune_mesh_model::traffic::cause_over_tcp;
use tribune_sorted::SortedMap;
use tribune_state::ServiceName;
use tribune_state::config_entry::WILDCARD;
use tribune_state::mesh_traffic::FailureCause;

use crate::facts::{Facts, FailingCalls};
use crate::finding::{Finding, cut_name};
use crate::history::{Dependency, History};
use crate::report::{ProblemKind, Severity};
use crate::viewer::{CallEnds, Viewer};

/// A longer chain of failing calls gets more than one entry.
const CHAIN_LENGTH_MAX: usize = 16;

/// A service that is called. Its name is in lower case, and the own datacenter is empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Callee<'a> {
    datacenter: &'a str,
    service: ServiceName,
}

impl<'a> Callee<'a> {
    fn of(pair: &'a FailingCalls) -> Callee<'a> {
        Callee {
            datacenter: &pair.datacenter,
            service: folded(&pair.destination),
        }
    }

    /// What must be broken to explain that calls to it fail.
    fn dependency(&self) -> Dependency {
        match self.datacenter {
            "" => Dependency::Service(self.service.clone()),
            name => Dependency::Datacenter(name.to_owned()),
        }
    }
}

pub(crate) fn add(
    findings: &mut Vec<Finding>,
    facts: &Facts,
    history: &History,
    viewer: Viewer<'_>,
) {
    let all = facts.leader.calls.iter().flat_map(|calls| &calls.failing);
    let is_shown = |pair: &&FailingCalls| {
        viewer.reads_calls(CallEnds {
            source: &pair.source,
            destination: &pair.destination,
        })
    };
    let pairs: Vec<_> = all
        .filter(is_shown)
        .filter_map(|pair| corrected(pair, facts))
        .collect();
    if pairs.is_empty() {
        return;
    }
    // Nodes come first in the list, so the problem of a service itself replaces theirs.
    let mut explained = SortedMap::new();
    for (position, finding) in findings.iter().enumerate() {
        explained.extend(Dependency::broken_by(finding).map(|broken| (broken, position)));
    }
    let named = pairs.iter().filter(|pair| pair.source != WILDCARD);
    let by_source = SortedMap::from_iter(named.map(|pair| (folded(&pair.source), pair)));
    let mut by_origin = SortedMap::<Callee<'_>, Vec<&FailingCalls>>::new();
    for pair in &pairs {
        by_origin
            .entry(origin(pair, &by_source, &explained))
            .or_default()
            .push(pair);
    }
    for (origin, mut pairs) in by_origin {
        let dependency = origin.dependency();
        if let Some(cause) = explained
            .get(&dependency)
            .and_then(|at| findings.get_mut(*at))
        {
            cause.effects.calls = worst(&origin, &pairs).map(describe).unwrap_or_default();
            add_callers(cause, &pairs);
            continue;
        }
        // A problem also ends when its instances are removed, which repairs nothing.
        let is_gone = origin.datacenter.is_empty()
            && facts
                .view
                .catalog()
                .instances(&origin.service)
                .next()
                .is_none();
        pairs.retain(|pair| is_gone || !history.is_aftermath(&dependency, pair.since_ms));
        findings.extend(of_service(&origin, &pairs));
    }
}

/// Follows failing calls to the first service that has another problem, that is not reached at all,
/// or whose own calls succeed. All services of a circle lead to the same one.
fn origin<'a>(
    mut pair: &'a FailingCalls,
    by_source: &SortedMap<ServiceName, &'a FailingCalls>,
    explained: &SortedMap<Dependency, usize>,
) -> Callee<'a> {
    let mut chain = Vec::new();
    loop {
        let callee = Callee::of(pair);
        if let Some(start) = chain.iter().position(|earlier| *earlier == callee) {
            return chain.into_iter().skip(start).min().unwrap_or(callee);
        }
        let may_pass_on = callee.datacenter.is_empty()
            && reaches_application(pair.cause)
            && !explained.contains_key(&callee.dependency())
            && chain.len() < CHAIN_LENGTH_MAX;
        match by_source.get(&callee.service).filter(|_| may_pass_on) {
            Some(next) => pair = next,
            None => return callee,
        }
        chain.push(callee);
    }
}

/// The pair with its true cause. None if its calls are only denied.
fn corrected(pair: &FailingCalls, facts: &Facts) -> Option<FailingCalls> {
    let cause = match facts.decisions.get(&pair.pair()) {
        Some(decision) if pair.is_tcp => cause_over_tcp(pair.cause, decision.verdict)?,
        _ => pair.cause,
    };
    Some(FailingCalls {
        cause,
        ..pair.clone()
    })
}

/// Only an application that gets calls can fail them because its own calls fail.
fn reaches_application(cause: FailureCause) -> bool {
    !matches!(
        cause,
        FailureCause::NoInstance | FailureCause::Unreachable | FailureCause::ApplicationDown
    )
}

fn of_service(callee: &Callee<'_>, pairs: &[&FailingCalls]) -> Option<Finding> {
    let worst = worst(callee, pairs)?;
    let key = match callee.datacenter {
        "" => callee.service.to_string(),
        datacenter => format!("{}@{datacenter}", callee.service),
    };
    let mut finding = Finding::warning(ProblemKind::CallsFailing, &key).because(&describe(worst));
    finding.subject.service.clone_from(&worst.destination);
    finding.subject.datacenter.clone_from(&worst.datacenter);
    finding.subject.caller.clone_from(&worst.source);
    finding.note_time(pairs.iter().map(|pair| pair.since_ms).min());
    add_callers(&mut finding, pairs);
    Some(finding)
}

fn worst<'a>(callee: &Callee<'_>, pairs: &[&'a FailingCalls]) -> Option<&'a FailingCalls> {
    pairs
        .iter()
        .copied()
        .max_by_key(|pair| (Callee::of(pair) == *callee, pair.errors))
}

fn describe(pair: &FailingCalls) -> String {
    let errors = pair.errors;
    let source = cut_name(&pair.source);
    // Another datacenter counts the calls that succeed there.
    let share = match pair.datacenter.as_str() {
        "" => format!("{errors} of {}", pair.requests),
        _ => errors.to_string(),
    };
    format!(
        "{}: {share} calls from {source} failed in the last minute",
        pair.cause.text()
    )
}

/// Users notice failing calls, so these make any problem critical.
fn add_callers(finding: &mut Finding, pairs: &[&FailingCalls]) {
    finding
        .effects
        .callers
        .extend(pairs.iter().map(|pair| pair.source.clone()));
    finding.severity = Severity::Critical;
}

fn folded(name: &str) -> ServiceName {
    ServiceName::from(name).folded()
}
