//! Adds to the leader's counts of calls what the configuration of the mesh says about their pairs.

use std::collections::BTreeMap;

use tribune_diagnosis::facts::{Decision, DeniedCalls, FailingCalls, ServicePair, TroubledCalls};
use tribune_mesh_model::intention::Verdict;
use tribune_mesh_rules::chain::speaks_tcp;
use tribune_mesh_rules::intention::{Call, Intention, IntentionIndex};
use tribune_ordering::CollectOrdered as _;
use tribune_state::View;
use tribune_state::connect::PairCalls;

/// The pairs are sorted by destination.
pub(super) fn troubled(view: &View, pairs: &[PairCalls]) -> TroubledCalls {
    let mut failing_calls = Vec::new();
    for callers in pairs.chunk_by(|one, next| one.destination == next.destination) {
        failing_calls.append(&mut failing(view, callers));
    }
    TroubledCalls {
        failing: failing_calls,
        denied: pairs.iter().filter_map(denied).collect(),
    }
}

/// All `callers` have the same destination.
fn failing(view: &View, callers: &[PairCalls]) -> Vec<FailingCalls> {
    let Some(first) = callers.iter().find(|pair| pair.failing.is_some()) else {
        return Vec::new();
    };
    let service = first.destination.as_str().into();
    let proxies = view.catalog().endpoints(&service).map(|row| &**row);
    let is_tcp = speaks_tcp(view.entries(), &first.destination, proxies);
    let of_pair = |pair: &PairCalls| {
        let failing = pair.failing?;
        Some(FailingCalls {
            source: pair.source.clone(),
            destination: pair.destination.clone(),
            datacenter: pair.datacenter.clone(),
            requests: pair.minute.requests,
            errors: pair.minute.errors,
            since_ms: failing.since_ms,
            cause: failing.cause,
            is_tcp: is_tcp && pair.may_be_tcp(),
        })
    };
    callers.iter().filter_map(of_pair).collect()
}

fn denied(pair: &PairCalls) -> Option<DeniedCalls> {
    (pair.minute.denied > 0).then(|| DeniedCalls {
        source: pair.source.clone(),
        destination: pair.destination.clone(),
        allowed: pair.minute.requests,
        denied: pair.minute.denied,
    })
}

/// What the intentions say now about these calls, which an earlier leader may have counted.
pub(super) fn decisions(
    view: &View,
    calls: &TroubledCalls,
    default: Verdict,
) -> BTreeMap<ServicePair, Decision> {
    let failing = calls.failing.iter().map(FailingCalls::pair);
    let pairs = failing.chain(calls.denied.iter().map(DeniedCalls::pair));
    let mut intentions = IntentionIndex::new(view.entries());
    let decide = |pair: ServicePair| {
        let call = Call {
            source: &pair.source,
            destination: &pair.destination,
        };
        let intention = intentions.find(call);
        let verdict = intention.map_or(default, Intention::verdict);
        (
            pair,
            Decision {
                verdict,
                has_intention: intention.is_some(),
            },
        )
    };
    pairs.map(decide).collect_map()
}
