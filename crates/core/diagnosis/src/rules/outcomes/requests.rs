//! Lookups, requests and calls for a service that fail. A service has one such problem, however
//! many agents and balancers report it.

use tribune_mesh_model::intention::Verdict;
use tribune_outcomes::{Cause, Part};
use tribune_state::ServiceName;
use tribune_state::acl::Resource;

use super::{FailingActivity, failing_activities};
use crate::facts::ServicePair;
use crate::finding::{Dependency, Escalation, Finding};
use crate::report::{ProblemKind, Reason};
use crate::rules::Evidence;

pub(in crate::rules) fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    let activities = failing_activities(evidence);
    let of_services = activities.iter().filter(|failing| is_for_service(failing));
    of_services
        .filter_map(|failing| of_activity(failing, evidence))
        .collect()
}

/// True if the activity serves requests for one service.
pub(super) fn is_for_service(failing: &FailingActivity<'_>) -> bool {
    let activity = failing.activity;
    !activity.service.is_empty()
        && matches!(activity.part, Part::Route | Part::Dns | Part::MeshCalls)
}

fn of_activity(failing: &FailingActivity<'_>, evidence: &Evidence<'_>) -> Option<Finding> {
    let service = ServiceName::from(failing.activity.service.as_str()).folded();
    let part = failing.activity.part;
    if part == Part::MeshCalls && is_covered_by_call_statistics(failing, evidence) {
        return None;
    }
    let kind = match part {
        Part::MeshCalls => ProblemKind::CallsFailing,
        _ => ProblemKind::RequestsFailing,
    };
    let mut finding = failing.finding(kind, service.as_str(), evidence.facts.now_ms);
    finding.severity = failing.severity_of_requests();
    finding.escalation = Escalation::Always;
    if part == Part::MeshCalls {
        let caller = &failing.activity.name;
        finding.subject.caller.clone_from(caller);
        finding.effects.callers.insert(caller.clone());
        finding.as_effect.callers.insert(caller.clone());
    }

    if *failing.cause() != Cause::NoInstance {
        finding
            .depends_on
            .extend(dependencies_of_attempt(failing, service));
        return Some(finding);
    }
    let instances = evidence.catalog.instances(&service);
    if instances.total > 0 {
        explain_by_catalog(&mut finding, failing, service, evidence);
        return Some(finding);
    }
    // Programs look up names that never existed, for example because of a search domain.
    if part == Part::Dns && !failing.has_succeeded && !evidence.history.was_removed(&service) {
        return None;
    }
    // There may be instances on nodes that the viewer cannot see.
    if evidence.viewer.reads_all(Resource::Node) && !evidence.viewer.audience.blocks_catalog {
        finding.kind = ProblemKind::ServiceMissing;
        finding.reason = Reason::NotInCatalog;
        finding.breaks = vec![Dependency::AnyInstance(service)];
    }
    Some(finding)
}

/// The leader's statistics of calls know the intentions and the datacenter of the destination,
/// which a report does not. So they alone decide about denied calls and remote ones.
fn is_covered_by_call_statistics(failing: &FailingActivity<'_>, evidence: &Evidence<'_>) -> bool {
    // An older proxy denies a call by closing its connection.
    if *failing.cause() == Cause::ConnectionLost && is_denied(failing, evidence) {
        return true;
    }
    let calls = evidence.facts.leader.calls.iter();
    calls.flat_map(|calls| &calls.failing).any(|pair| {
        !pair.datacenter.is_empty()
            && pair.source == failing.activity.name
            && pair.destination == failing.activity.service
    })
}

fn is_denied(failing: &FailingActivity<'_>, evidence: &Evidence<'_>) -> bool {
    let pair = ServicePair {
        source: failing.activity.name.clone(),
        destination: failing.activity.service.clone(),
        datacenter: String::new(),
    };
    let decision = evidence.facts.decisions.get(&pair);
    decision.is_some_and(|decision| decision.verdict == Verdict::Deny)
}

/// Compares a part that finds no instance with a catalog that has some.
fn explain_by_catalog(
    finding: &mut Finding,
    failing: &FailingActivity<'_>,
    service: ServiceName,
    evidence: &Evidence<'_>,
) {
    let is_in_mesh = failing.activity.part == Part::MeshCalls;
    let passing = if is_in_mesh {
        evidence.catalog.sidecars(&service).passing
    } else {
        evidence.catalog.instances(&service).passing
    };
    if is_in_mesh {
        finding
            .depends_on
            .extend(Dependency::of_destination(&service));
        finding
            .depends_on
            .push(Dependency::NodesOf(service.clone()));
    } else {
        finding
            .depends_on
            .push(Dependency::AnyInstance(service.clone()));
    }
    if passing == 0 {
        // A part may be set to avoid instances with warnings too.
        finding.depends_on.push(Dependency::ServiceChecks(service));
        return;
    }
    finding.reason = Reason::InstancesNotFound { passing };
    // The part's copy of the catalog may be out of date.
    finding
        .depends_on
        .push(Dependency::agent_of(failing.node()));
    if failing.activity.part == Part::Route {
        finding
            .depends_on
            .push(Dependency::balancers_on(failing.node()));
    }
}

/// Returns what could explain a request that has failed although the part had an instance for it.
fn dependencies_of_attempt(failing: &FailingActivity<'_>, service: ServiceName) -> Vec<Dependency> {
    let is_about_instance = matches!(
        failing.cause(),
        Cause::ConnectionRefused
            | Cause::Unreachable
            | Cause::TimedOut
            | Cause::ConnectionLost
            | Cause::ErrorStatus { .. }
            | Cause::Unknown
    );
    let is_about_token = matches!(
        failing.cause(),
        Cause::TokenNotFound { .. } | Cause::PermissionDenied { .. }
    );
    let mut dependencies = match failing.activity.part {
        Part::Route if is_about_instance => vec![Dependency::AnyInstance(service.clone())],
        Part::MeshCalls if is_about_instance => Dependency::of_destination(&service).into(),
        Part::Route if is_about_token => return vec![Dependency::balancers_on(failing.node())],
        _ => return Vec::new(),
    };
    // A response cannot come from a lost node.
    if !matches!(failing.cause(), Cause::ErrorStatus { .. }) {
        dependencies.push(Dependency::NodesOf(service));
    }
    dependencies
}
