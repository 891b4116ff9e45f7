//! Other datacenters, and the copies from them. A datacenter that is down is one problem, which
//! names the copies that wait for it.

use tribune_sorted::SortedMap;

use crate::facts::{CopyState, Facts, FederationFacts, ProbeOutcome};
use crate::finding::Finding;
use crate::history::{Dependency, History};
use crate::report::{ProblemKind, Severity};
use crate::viewer::Viewer;

pub(crate) const NO_ANSWER: &str = "none of its servers answers";
/// A copy that takes changes is behind for a moment.
const BEHIND_MS_MIN: u64 = 5000;

pub(crate) fn find(facts: &Facts, history: &History, viewer: Viewer<'_>) -> Vec<Finding> {
    if viewer.audience.blocks_operator {
        return Vec::new();
    }
    let federation = &facts.federation;
    // Everybody may list the datacenters.
    let mut broken = broken_datacenters(federation);
    if !viewer.is_operator() {
        return broken.into_values().collect();
    }
    let mut dispute = federation.is_primary_disputed.then(|| {
        Finding::critical(ProblemKind::PrimaryDisputed, "")
            .because("a token or intention that you delete in one keeps working in the other")
    });
    let mut of_copies = SortedMap::new();
    for copy in &federation.copies {
        let cause = broken.get_mut(copy.source.as_str());
        let is_disputed = copy.follows_primary && copy.failure.is_some();
        if let Some(cause) = cause.or(dispute.as_mut().filter(|_| is_disputed)) {
            cause.effects.copies.insert(copy.subject.clone());
        } else if let Some(failure) = failure(copy, facts, history) {
            let finding = add_copy(&mut of_copies, ProblemKind::CopyFailing, copy, failure);
            finding.note_time(copy.behind_since_ms);
            if copy.failure.is_some() && copy.behind_since_ms.is_some() {
                finding.severity = Severity::Critical;
            }
        }
        if let Some(differences) = &copy.differences {
            add_copy(&mut of_copies, ProblemKind::CopyDiffers, copy, differences);
        }
    }
    broken
        .into_values()
        .chain(dispute)
        .chain(of_copies.into_values())
        .collect()
}

/// By their names.
fn broken_datacenters(federation: &FederationFacts) -> SortedMap<&str, Finding> {
    let of_datacenter = |kind, name: &str, cause: &str| {
        let mut finding = Finding::warning(kind, name).because(cause);
        name.clone_into(&mut finding.subject.datacenter);
        let is_source = federation.copies.iter().any(|copy| copy.source == name);
        finding.severity =
            Severity::critical_if(is_source || kind == ProblemKind::DatacenterNameShared);
        finding
    };
    let mut broken = SortedMap::new();
    for other in &federation.others {
        let Some(probe) = other.probe else { continue };
        let (kind, cause) = match probe.outcome {
            ProbeOutcome::Answered => continue,
            ProbeOutcome::Silent => (ProblemKind::DatacenterUnreachable, NO_ANSWER),
            ProbeOutcome::NoLeader => (
                ProblemKind::DatacenterNoLeader,
                "its server answers, but knows no leader",
            ),
        };
        let mut finding = of_datacenter(kind, &other.name, cause);
        finding.since_ms = Some(probe.asked_at_ms);
        broken.insert(other.name.as_str(), finding);
    }
    // No request is sent to such a name, so it is silent too.
    for (name, clusters) in &federation.shared_names {
        broken.insert(
            name,
            of_datacenter(ProblemKind::DatacenterNameShared, name, clusters),
        );
    }
    broken
}

/// Why a copy does not follow a source that answers.
fn failure<'a>(copy: &'a CopyState, facts: &Facts, history: &History) -> Option<&'a str> {
    let Some(since_ms) = copy.behind_since_ms else {
        return copy.failure.as_deref();
    };
    let source = facts
        .federation
        .others
        .iter()
        .find(|other| other.name == copy.source);
    // Until the source has answered a later question, it may be down itself.
    let may_be_down =
        source.is_some_and(|source| source.probe.is_none_or(|last| last.asked_at_ms < since_ms));
    let is_aftermath = history.is_aftermath(&Dependency::Datacenter(copy.source.clone()), since_ms);
    // Only the leader stores copies.
    if may_be_down || is_aftermath || facts.leader.absence.is_some() {
        return None;
    }
    let is_late = facts.now_ms >= since_ms + BEHIND_MS_MIN;
    copy.failure
        .as_deref()
        .or(is_late.then_some("it has not caught up yet"))
}

/// The copies from one source share a problem.
fn add_copy<'a>(
    findings: &'a mut SortedMap<(ProblemKind, String), Finding>,
    kind: ProblemKind,
    copy: &CopyState,
    cause: &str,
) -> &'a mut Finding {
    let finding = findings
        .entry((kind, copy.source.clone()))
        .or_insert_with(|| {
            let mut first = Finding::warning(kind, &copy.source).because(cause);
            first.subject.datacenter.clone_from(&copy.source);
            first
        });
    finding.effects.copies.insert(copy.subject.clone());
    finding
}
