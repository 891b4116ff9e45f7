//! Holds the reports of what nodes have applied, and leads each rollout through its steps.
//!
//! Agents repeat their reports, and the state has the step of each rollout. So a new leader needs
//! nothing of the old one: it only begins the times of a step again.

use std::collections::BTreeSet;
use std::ops::Bound::Excluded;
use std::sync::Arc;
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;
use tribune_state::acl::RowFilter;
use tribune_state::codec::encoded_bytes;
use tribune_state::push::{
    Goal, HeldReport, NodeProgress, NodeReport, NodeState, PushCommand, Rollout, SyncStatus,
    lost_node, lost_service, progress,
};
use tribune_state::{Command, Index, Key, NodeName, Rights, View};

/// How often an agent repeats its report. The leader forgets one after three of these.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The longest report: more than an agent lets its blocks and listeners take.
const REPORT_BYTES_MAX: usize = 512 << 10;
/// The memory for all reports. Listeners are dropped first, then what nodes have applied.
const REPORTS_BYTES_MAX: usize = 64 << 20;
/// One answer, and one entry with the prefixes of nodes, end after so many bytes.
const PAGE_BYTES: usize = 256 << 10;
/// A command that has had no effect is proposed again after this time.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// So many nodes of a rollout report twice a second. With more, each step waits for their regular
/// reports instead.
const QUICK_NODES_MAX: usize = 500;

/// The data of a leader about pushes.
#[derive(Debug, Default)]
pub struct Pushes {
    /// By the name of the node in lower case.
    reports: SortedMap<NodeName, Held>,
    bytes: usize,
    /// The nodes whose reports have other prefixes than the state.
    changed: BTreeSet<NodeName>,
    /// By the id of a rollout and the number of its step.
    steps: SortedMap<(Index, usize), StepTimes>,
}

#[derive(Debug)]
struct Held {
    report: Arc<NodeReport>,
    bytes: usize,
    came_at: Duration,
    changed_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct StepTimes {
    began_at: Duration,
    /// When all nodes had first reported.
    reported_at: Option<Duration>,
    decided_at: Option<Duration>,
}

impl Pushes {
    /// Keeps a report. False asks for it again soon: the state does not have its prefixes yet, or a
    /// rollout needs to know that the node still runs.
    pub fn keep(&mut self, now: Duration, view: &View, report: &NodeReport) -> bool {
        let node = report.node.folded();
        let mut kept = report.clone();
        let earlier = self.reports.remove(&node);
        self.bytes -= earlier.as_ref().map_or(0, |earlier| earlier.bytes);
        if self.bytes > REPORTS_BYTES_MAX / 2 {
            kept.listeners.clear();
        }
        if self.bytes > REPORTS_BYTES_MAX / 4 * 3 {
            // What stays says that the node owes a report.
            let bare = |sync: &SyncStatus| SyncStatus {
                prefix: sync.prefix.clone(),
                ..Default::default()
            };
            kept.syncs = kept.syncs.iter().map(bare).collect();
        }
        let bytes = size_of::<Held>() + encoded_bytes(&kept);
        if bytes > REPORT_BYTES_MAX || self.bytes + bytes > REPORTS_BYTES_MAX {
            return false;
        }
        let same = earlier.filter(|earlier| earlier.report.syncs == report.syncs);
        let changed_at = same.map_or(now, |earlier| earlier.changed_at);
        let held = Held {
            report: Arc::new(kept),
            bytes,
            came_at: now,
            changed_at,
        };
        self.bytes += bytes;
        self.reports.insert(node.clone(), held);
        let is_known = view.pushes().follows(&node).eq(&prefixes(report));
        let is_witness = view
            .pushes()
            .running()
            .any(|it| is_quick(it) && it.witnesses.contains_key(&node));
        if !is_known && view.catalog().node(&node).is_some() {
            self.changed.insert(node);
        }
        is_known && !is_witness
    }

    /// The reports about a prefix of the nodes after one, and where to go on if there are more.
    pub fn page(
        &self,
        now: Duration,
        prefix: &Key,
        after: &NodeName,
    ) -> (Vec<HeldReport>, Option<NodeName>) {
        let mut found = Vec::new();
        let mut bytes = 0;
        for (node, held) in self.reports.iter_from(Excluded(after)) {
            let mut shown = held.at(now);
            if shown.keep(prefix, &RowFilter::new(&Rights::All)) {
                bytes += encoded_bytes(&shown);
                found.push(shown);
            }
            if bytes > PAGE_BYTES {
                return (found, Some(node.clone()));
            }
        }
        (found, None)
    }

    /// The reports with an error, reduced to that, as far as they fit in one page.
    pub fn failures(&self, now: Duration) -> Vec<HeldReport> {
        let failed = |held: &Held| {
            let syncs: Vec<_> = held
                .report
                .syncs
                .iter()
                .filter(|it| it.failed.is_some())
                .cloned()
                .collect();
            let report = NodeReport {
                node: held.report.node.clone(),
                syncs,
                listeners: Vec::new(),
            };
            (!report.syncs.is_empty()).then(|| HeldReport {
                report: report.into(),
                ..held.at(now)
            })
        };
        let mut bytes = 0;
        let fits = |held: &HeldReport| {
            bytes += encoded_bytes(held);
            bytes <= REPORT_BYTES_MAX
        };
        self.reports
            .values()
            .filter_map(failed)
            .take_while(fits)
            .collect()
    }

    /// The commands that are due.
    pub fn tick(&mut self, now: Duration, view: &View) -> Vec<Command> {
        let is_idle = self.reports.is_empty() && self.changed.is_empty() && self.steps.is_empty();
        if is_idle && view.pushes().running().next().is_none() {
            return Vec::new();
        }
        let old = self
            .reports
            .remove_if(|_, held| now > held.came_at + 3 * REPORT_INTERVAL);
        self.bytes -= old.map(|(_, held)| held.bytes).sum::<usize>();
        let mut commands = Vec::from_iter(self.follow());
        let mut steps = SortedMap::new();
        for rollout in view.pushes().running() {
            let step = (rollout.id, rollout.begun.len());
            let new = StepTimes {
                began_at: now,
                reported_at: None,
                decided_at: None,
            };
            let mut times = self.steps.get(&step).copied().unwrap_or(new);
            if times.decided_at.is_none_or(|at| now >= at + REPEAT_AFTER)
                && let Some(verdict) = self.judge(now, view, rollout, &mut times)
            {
                times.decided_at = Some(now);
                let id = rollout.id;
                let prefix = rollout.prefix.clone();
                commands.push(match verdict {
                    Ok(()) => PushCommand::Pass {
                        id,
                        step: step.1 as u64,
                    },
                    Err(why) => PushCommand::Stop {
                        prefix,
                        id: Some(id),
                        why,
                    },
                });
            }
            steps.insert(step, times);
        }
        self.steps = steps;
        commands.into_iter().map(Command::Push).collect()
    }

    /// One entry for all nodes that have begun or ended to apply a prefix.
    fn follow(&mut self) -> Option<PushCommand> {
        let mut nodes = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some(node) = self.changed.pop_first()
        {
            let Some(held) = self.reports.get(&node) else {
                continue;
            };
            bytes += held.bytes;
            nodes.push((node, prefixes(&held.report)));
        }
        (!nodes.is_empty()).then_some(PushCommand::Follow(nodes))
    }

    /// Whether the step of a rollout has passed; none while that is open.
    fn judge(
        &self,
        now: Duration,
        view: &View,
        rollout: &Rollout,
        times: &mut StepTimes,
    ) -> Option<Result<(), String>> {
        if let Some(why) = rollout
            .conflict(view.kv())
            .or_else(|| lost_node(rollout, view.catalog()))
        {
            return Some(Err(why));
        }
        let goal = rollout
            .written()
            .map_or(Goal::Rollout(rollout.id), Goal::Index);
        let followers = rollout.followers(view.catalog(), view.pushes());
        let all = followers.iter().map(|follower| {
            let held = self
                .reports
                .get(&follower.node.folded())
                .map(|held| held.at(now));
            progress(follower, held.as_ref(), goal)
        });
        let worst = all
            .max_by_key(|node| node.state)
            .filter(|it| it.state > NodeState::Current);
        let timeout = Duration::from_millis(rollout.plan.timeout_ms);
        let hold = Duration::from_millis(rollout.plan.hold_ms);
        let is_late = now >= times.reported_at.map_or(times.began_at, |at| at + hold) + timeout;
        match worst {
            Some(NodeProgress {
                node,
                state: NodeState::Failed | NodeState::Down,
                error,
                ..
            }) => {
                return Some(Err(format!("{node}: {error}")));
            }
            Some(NodeProgress { node, error, .. }) if is_late => {
                let why = if error.is_empty() {
                    error
                } else {
                    format!(": {error}")
                };
                return Some(Err(format!(
                    "{node} has not applied it in {timeout:?}{why}"
                )));
            }
            Some(_) => return None,
            None => {}
        }
        let hold_end = *times.reported_at.get_or_insert(now) + hold;
        if now < hold_end {
            return None;
        }
        let lost = || lost_service(rollout, view.catalog());
        if let Some(why) = rollout
            .new_critical(view.catalog(), &followers)
            .or_else(lost)
        {
            return Some(Err(why));
        }
        // Gossip needs several seconds to notice a dead node.
        let is_heard = |node: &&NodeName| {
            self.reports
                .get(*node)
                .is_some_and(|held| held.came_at >= hold_end)
        };
        let Some(silent) = rollout.witnesses.keys().find(|node| !is_heard(node)) else {
            return Some(Ok(()));
        };
        let wait = timeout.max(if is_quick(rollout) {
            REPEAT_AFTER
        } else {
            2 * REPORT_INTERVAL
        });
        (now >= hold_end + wait)
            .then(|| Err(format!("{silent}: it has not reported since the hold")))
    }
}

impl Held {
    fn at(&self, now: Duration) -> HeldReport {
        let age_ms = now.saturating_sub(self.changed_at).as_millis();
        HeldReport {
            report: self.report.clone(),
            age_ms: age_ms.try_into().unwrap_or(u64::MAX),
        }
    }
}

fn prefixes(report: &NodeReport) -> BTreeSet<Key> {
    report
        .syncs
        .iter()
        .map(|sync| Key::from(sync.prefix.as_str()))
        .collect_set()
}

fn is_quick(rollout: &Rollout) -> bool {
    rollout.witnesses.len() <= QUICK_NODES_MAX
}

#[cfg(test)]
mod tests {
    use tribune_state::Store;

    use super::*;

    #[test]
    fn a_report_is_forgotten_after_three_intervals_without_another() {
        let view = Store::default().view();
        let mut pushes = Pushes::default();
        let report = NodeReport {
            node: "web-1".into(),
            ..NodeReport::default()
        };
        pushes.keep(Duration::ZERO, &view, &report);
        pushes.tick(3 * REPORT_INTERVAL, &view);
        assert_eq!(pushes.reports.len(), 1);
        pushes.tick(3 * REPORT_INTERVAL + Duration::from_secs(1), &view);
        assert_eq!(pushes.reports.len(), 0);
        assert_eq!(pushes.bytes, 0);
    }
}
