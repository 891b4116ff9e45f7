//! Callers whose calls are all denied, or nearly all. That may be intended, so it is only a
//! warning, one for each service that they call. It ends as soon as the intentions allow the calls.

use tribune_mesh_model::intention::Verdict;
use tribune_sorted::SortedMap;
use tribune_state::ServiceName;
use tribune_state::mesh_traffic::BAD_CALLS_MIN;

use crate::access::CallEnds;
use crate::facts::{Decision, DeniedCalls};
use crate::finding::Finding;
use crate::report::{DeniedBy, ProblemKind, Reason};
use crate::rules::Evidence;
use crate::shorten::cut_name;

/// HTTP rules that deny a smaller share of the calls do their job.
const DENIED_PERCENT_MIN: u64 = 90;

pub(in crate::rules) fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    let Evidence { facts, viewer, .. } = evidence;
    let mut by_destination = SortedMap::<ServiceName, Vec<(&DeniedCalls, Decision)>>::new();
    for pair in facts.leader.calls.iter().flat_map(|calls| &calls.denied) {
        let ends = CallEnds {
            source: &pair.source,
            destination: &pair.destination,
        };
        let Some(&decision) = facts.decisions.get(&pair.pair()) else {
            continue;
        };
        if is_shut_out(pair, decision.verdict) && viewer.reads_calls(ends) {
            let destination = ServiceName::from(ends.destination).folded();
            by_destination
                .entry(destination)
                .or_default()
                .push((pair, decision));
        }
    }
    by_destination
        .iter()
        .filter_map(|(service, pairs)| of_service(service, pairs))
        .collect()
}

/// The counts may be from before the intentions changed, so they alone do not decide.
fn is_shut_out(pair: &DeniedCalls, verdict: Verdict) -> bool {
    let calls = pair.allowed.saturating_add(pair.denied);
    pair.denied >= BAD_CALLS_MIN
        && match verdict {
            Verdict::Allow => false,
            Verdict::Deny => true,
            Verdict::ByRequest => {
                pair.denied.saturating_mul(100) >= calls.saturating_mul(DENIED_PERCENT_MIN)
            }
        }
}

fn of_service(service: &ServiceName, pairs: &[(&DeniedCalls, Decision)]) -> Option<Finding> {
    let (worst, decision) = pairs.iter().max_by_key(|(pair, _)| pair.denied)?;
    let by = match decision.verdict {
        Verdict::ByRequest => DeniedBy::HttpRules,
        _ if decision.has_intention => DeniedBy::Intention,
        _ => DeniedBy::Default,
    };
    let reason = Reason::CallsDenied {
        by,
        caller: cut_name(&worst.source),
        denied: worst.denied,
    };
    let mut finding = Finding::warning(ProblemKind::CallsDenied, service.as_str()).because(reason);
    finding.subject.service.clone_from(&worst.destination);
    finding.subject.caller.clone_from(&worst.source);
    finding
        .effects_if_root
        .callers
        .extend(pairs.iter().map(|(pair, _)| pair.source.clone()));
    Some(finding)
}
