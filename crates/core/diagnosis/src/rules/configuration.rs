//! Keys that nodes cannot apply, and staged rollouts that have failed. Both are listed by prefix,
//! since one bad value is one problem, however many nodes refuse it.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;
use tribune_state::catalog::{CheckStatus, SERF_HEALTH};
use tribune_state::push::{Rollout, SyncStatus, has_failed};
use tribune_state::{Index, Key, NodeName, Permissions, View, query};

use super::Evidence;
use crate::finding::{Dependency, Finding};
use crate::report::{ProblemKind, Reason};

/// A failed rollout that nobody repeats is listed this long after its steps had to be over.
const FAILED_ROLLOUT_MS_MAX: u64 = 3_600_000;

/// The recent rollouts that have failed, and whose keys nobody has written or rolled out since.
pub fn failed_rollouts(view: &View, now_ms: u64) -> BTreeSet<Index> {
    let all = rollouts(view, &Permissions::All);
    let is_open = |rollout: &&Arc<Rollout>| {
        let Some(end) = rollout.end.as_ref().filter(|_| has_failed(rollout)) else {
            return false;
        };
        let is_repeated = |later: &Arc<Rollout>| {
            later.id > rollout.id && overlap(later.prefix.as_bytes(), rollout.prefix.as_bytes())
        };
        now_ms < latest_end_ms(rollout).saturating_add(FAILED_ROLLOUT_MS_MAX)
            && !all.iter().any(is_repeated)
            && view
                .kv()
                .under(&rollout.prefix)
                .all(|row| row.modify_index <= end.index)
    };
    all.iter()
        .filter(is_open)
        .map(|rollout| rollout.id)
        .collect_set()
}

pub(super) fn find_failed_rollouts(evidence: &Evidence<'_>) -> Vec<Finding> {
    let Evidence { facts, viewer, .. } = evidence;
    if viewer.audience.blocks_keys {
        return Vec::new();
    }
    let refusals = facts.leader.refusals.iter().flatten();
    let syncs = refusals.flat_map(|held| &held.report.syncs);
    let refused_prefixes = syncs.map(|sync| &sync.prefix).collect_set();

    let mut findings = Vec::new();
    for rollout in rollouts(&facts.view, viewer.permissions) {
        let Some(end) = &rollout.end else { continue };
        if !facts.failed_rollouts.contains(&rollout.id) {
            continue;
        }
        let prefix = rollout.prefix.to_string();
        let mut finding = Finding::warning(ProblemKind::RolloutFailed, &prefix);
        // A node still refuses the keys for a moment after that has stopped their rollout.
        for &refused in &refused_prefixes {
            if overlap(refused.as_bytes(), prefix.as_bytes()) {
                finding.depends_on.push(Dependency::Keys(refused.clone()));
            }
        }
        finding.subject.prefix = prefix;
        findings.push(
            finding
                .because(Reason::RolloutStopped)
                .with_error(&end.error),
        );
    }
    findings
}

pub(super) fn find_refusals(evidence: &Evidence<'_>) -> Vec<Finding> {
    let Evidence { facts, viewer, .. } = evidence;
    if viewer.audience.blocks_keys {
        return Vec::new();
    }
    let mut by_prefix = SortedMap::<String, Finding>::new();
    for mut held in facts.leader.refusals.iter().flatten().cloned() {
        let is_visible = held.keep(&Key::default(), &viewer.filter());
        if !is_visible || is_lost(&facts.view, &held.report.node) {
            continue;
        }
        let node = held.report.node.as_str();
        for sync in &held.report.syncs {
            let entry = by_prefix.entry(sync.prefix.clone());
            let finding = entry.or_insert_with(|| refusal(node, sync));
            finding.nodes.insert(node.to_owned());
            finding.note_time(Some(facts.now_ms.saturating_sub(held.age_ms)));
        }
    }
    by_prefix.into_values().collect()
}

fn refusal(node: &str, sync: &SyncStatus) -> Finding {
    let mut finding = Finding::warning(ProblemKind::ConfigurationRefused, &sync.prefix);
    finding.subject.prefix.clone_from(&sync.prefix);
    node.clone_into(&mut finding.subject.node);
    finding.breaks.push(Dependency::Keys(sync.prefix.clone()));
    finding.because(Reason::KeysRefused).with_error(&sync.error)
}

/// The errors of nodes and keys that these permissions do not show are hidden.
fn rollouts(view: &View, permissions: &Permissions) -> Vec<Arc<Rollout>> {
    let typed = query::rollouts(Key::default());
    (typed.rows)(&view.body(&typed.query, permissions))
        .cloned()
        .unwrap_or_default()
}

/// The state does not say when a rollout ended.
fn latest_end_ms(rollout: &Rollout) -> u64 {
    let step_ms = rollout
        .plan
        .timeout_ms
        .saturating_mul(2)
        .saturating_add(rollout.plan.hold_ms);
    rollout
        .wall_ms
        .saturating_add(step_ms.saturating_mul(rollout.begun.len() as u64))
}

/// The leader keeps the last report of a lost node for a while.
fn is_lost(view: &View, node: &NodeName) -> bool {
    let check = view.catalog().check(node, &SERF_HEALTH.into());
    check.is_some_and(|check| check.status == CheckStatus::Critical)
}

fn overlap(prefix: &[u8], other: &[u8]) -> bool {
    prefix.starts_with(other) || other.starts_with(prefix)
}
