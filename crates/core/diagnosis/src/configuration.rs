//! Keys that nodes cannot apply, and staged rollouts that have failed. Both are listed by prefix,
//! since one bad value is one problem, however many nodes refuse it.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;
use tribune_state::catalog::{CheckStatus, SERF_HEALTH};
use tribune_state::push::{Rollout, has_failed};
use tribune_state::{Index, Key, NodeName, Permissions, View, query};

use crate::facts::Facts;
use crate::finding::{Finding, cut_name};
use crate::report::ProblemKind;
use crate::viewer::Viewer;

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

pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    if viewer.audience.blocks_keys {
        return Vec::new();
    }
    let mut findings = refusals(facts, viewer);
    for rollout in rollouts(&facts.view, viewer.permissions) {
        let Some(end) = &rollout.end else { continue };
        let prefix = rollout.prefix.to_string();
        // A node still refuses the keys for a moment after that has stopped their rollout.
        let is_its_cause = |refusal: &Finding| {
            refusal.kind == ProblemKind::ConfigurationRefused
                && overlap(refusal.key.as_bytes(), prefix.as_bytes())
        };
        if facts.failed_rollouts.contains(&rollout.id) && !findings.iter().any(is_its_cause) {
            let mut finding = Finding::warning(ProblemKind::RolloutFailed, &prefix);
            finding.subject.prefix = prefix;
            findings.push(finding.because(&end.error));
        }
    }
    findings
}

fn refusals(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    let mut by_prefix = SortedMap::<String, Finding>::new();
    for mut held in facts.leader.refusals.iter().flatten().cloned() {
        if !held.keep(&Key::default(), &viewer.filter()) || is_lost(&facts.view, &held.report.node)
        {
            continue;
        }
        let node = held.report.node.as_str();
        for sync in &held.report.syncs {
            let finding = by_prefix.entry(sync.prefix.clone()).or_insert_with(|| {
                let mut first = Finding::warning(ProblemKind::ConfigurationRefused, &sync.prefix);
                first.subject.prefix.clone_from(&sync.prefix);
                node.clone_into(&mut first.subject.node);
                first.because(&format!("{}: {}", cut_name(node), sync.error))
            });
            finding.nodes.insert(node.to_owned());
            finding.note_time(Some(facts.now_ms.saturating_sub(held.age_ms)));
        }
    }
    by_prefix.into_values().collect()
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
