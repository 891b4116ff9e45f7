//! Holds the reports of what nodes have applied, and leads each rollout through its steps.
//!
//! Agents repeat their reports, and the state has the step of each rollout. So a new leader needs
//! nothing from the old one: it only restarts the timers of the current step.

use std::collections::BTreeSet;
use std::ops::Bound::Excluded;
use std::sync::Arc;
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;
use tribune_state::acl::RowFilter;
use tribune_state::codec::encoded_bytes;
use tribune_state::push::{
    HeldReport, NodeProgress, NodeReport, NodeState, PushCommand, Rollout, SyncStatus,
    TargetVersion, lost_node, lost_service, progress,
};
use tribune_state::{Command, Index, Key, NodeName, Permissions, View};

/// How often an agent repeats its report. The leader forgets a report after three such intervals.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum size of one node's report. An agent limits what it reports about its `sync` blocks
/// and listeners to less than this.
const REPORT_BYTES_MAX: usize = 512 << 10;
/// The memory for all reports. As it fills up, the leader first drops the listeners from new
/// reports, and then the details of what the nodes have applied.
const REPORTS_BYTES_MAX: usize = 64 << 20;
/// The size after which a page of reports, or a log entry with the prefixes of nodes, is cut off.
const PAGE_BYTES: usize = 256 << 10;
/// A command that has had no effect is proposed again after this time.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// In a rollout with up to this many witness nodes, the nodes report twice a second. In a larger
/// rollout, each step waits for their regular reports instead.
const QUICK_NODES_MAX: usize = 500;

/// What the leader holds in memory about pushes: the nodes' reports and the timers of rollouts.
#[derive(Debug, Default)]
pub struct Pushes {
    /// The latest report of each node, by the node's name in lower case.
    reports: SortedMap<NodeName, StoredReport>,
    bytes: usize,
    /// The nodes that report a different set of prefixes than the state records for them.
    changed: BTreeSet<NodeName>,
    /// The timers of each running rollout, by the rollout's id and the number of its current step.
    steps: SortedMap<(Index, usize), StepTimes>,
}

#[derive(Debug)]
struct StoredReport {
    report: Arc<NodeReport>,
    bytes: usize,
    received_at: Duration,
    /// The time at which the `syncs` of the node's report last changed.
    changed_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct StepTimes {
    began_at: Duration,
    /// The time at which all nodes of the step first reported that they had applied it.
    reported_at: Option<Duration>,
    /// The time at which the leader last proposed to pass the step or to stop the rollout.
    decided_at: Option<Duration>,
}

impl Pushes {
    /// Stores a node's report. Returns false if the node should report again soon, because the
    /// state does not record its prefixes yet, or a rollout needs to know that it is still running.
    pub fn keep(&mut self, now: Duration, view: &View, report: &NodeReport) -> bool {
        let node = report.node.folded();
        let mut kept = report.clone();
        let earlier = self.reports.remove(&node);
        self.bytes -= earlier.as_ref().map_or(0, |earlier| earlier.bytes);
        if self.bytes > REPORTS_BYTES_MAX / 2 {
            kept.listeners.clear();
        }
        if self.bytes > REPORTS_BYTES_MAX / 4 * 3 {
            // Keep only the prefixes, which still show that the node has something to report.
            let bare = |sync: &SyncStatus| SyncStatus {
                prefix: sync.prefix.clone(),
                ..Default::default()
            };
            kept.syncs = kept.syncs.iter().map(bare).collect();
        }
        let bytes = size_of::<StoredReport>() + encoded_bytes(&kept);
        if bytes > REPORT_BYTES_MAX || self.bytes + bytes > REPORTS_BYTES_MAX {
            return false;
        }

        let changed_at = match earlier {
            Some(earlier) if earlier.report.syncs == report.syncs => earlier.changed_at,
            _ => now,
        };
        let stored = StoredReport {
            report: Arc::new(kept),
            bytes,
            received_at: now,
            changed_at,
        };
        self.bytes += bytes;
        self.reports.insert(node.clone(), stored);

        let is_known = view.pushes().follows(&node).eq(&prefixes(report));
        let is_witness = view
            .pushes()
            .running()
            .any(|rollout| is_quick(rollout) && rollout.witnesses.contains_key(&node));
        if !is_known && view.catalog().node(&node).is_some() {
            self.changed.insert(node);
        }
        is_known && !is_witness
    }

    /// Returns one page of the reports about `prefix`, starting after the node `after`. If the page
    /// is full, the second value is the node after which the next page starts.
    pub fn page(
        &self,
        now: Duration,
        prefix: &Key,
        after: &NodeName,
    ) -> (Vec<HeldReport>, Option<NodeName>) {
        let mut found = Vec::new();
        let mut bytes = 0;
        for (node, stored) in self.reports.iter_from(Excluded(after)) {
            let mut shown = stored.at(now);
            if shown.keep(prefix, &RowFilter::new(&Permissions::All)) {
                bytes += encoded_bytes(&shown);
                found.push(shown);
            }
            if bytes > PAGE_BYTES {
                return (found, Some(node.clone()));
            }
        }
        (found, None)
    }

    /// Returns the reports that contain a failed sync, reduced to the failures, up to a size limit.
    pub fn failures(&self, now: Duration) -> Vec<HeldReport> {
        let mut failures = Vec::new();
        let mut bytes = 0;
        for stored in self.reports.values() {
            let syncs: Vec<_> = stored
                .report
                .syncs
                .iter()
                .filter(|sync| sync.failed.is_some())
                .cloned()
                .collect();
            if syncs.is_empty() {
                continue;
            }
            let report = NodeReport {
                node: stored.report.node.clone(),
                syncs,
                listeners: Vec::new(),
            };
            let failure = HeldReport {
                report: report.into(),
                ..stored.at(now)
            };
            bytes += encoded_bytes(&failure);
            if bytes > REPORT_BYTES_MAX {
                break;
            }
            failures.push(failure);
        }
        failures
    }

    /// Forgets outdated reports, and returns the commands that record the nodes' prefixes and that
    /// advance or stop rollouts.
    pub fn tick(&mut self, now: Duration, view: &View) -> Vec<Command> {
        let is_idle = self.reports.is_empty() && self.changed.is_empty() && self.steps.is_empty();
        if is_idle && view.pushes().running().next().is_none() {
            return Vec::new();
        }

        let outdated = self
            .reports
            .remove_if(|_, stored| now > stored.received_at + 3 * REPORT_INTERVAL);
        self.bytes -= outdated.map(|(_, stored)| stored.bytes).sum::<usize>();

        let mut commands = Vec::new();
        if let Some(command) = self.follow_command() {
            commands.push(command);
        }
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
                    Err(reason) => PushCommand::Stop {
                        prefix,
                        id: Some(id),
                        why: reason,
                    },
                });
            }
            steps.insert(step, times);
        }
        self.steps = steps;
        commands.into_iter().map(Command::Push).collect()
    }

    /// Returns one command that records the prefixes of the nodes that have started or stopped
    /// syncing a prefix.
    fn follow_command(&mut self) -> Option<PushCommand> {
        let mut nodes = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some(node) = self.changed.pop_first()
        {
            let Some(stored) = self.reports.get(&node) else {
                continue;
            };
            bytes += stored.bytes;
            nodes.push((node, prefixes(&stored.report)));
        }
        if nodes.is_empty() {
            return None;
        }
        Some(PushCommand::Follow(nodes))
    }

    /// Decides the current step of a rollout. Returns `Ok` if the step has passed, `Err` with the
    /// reason if the rollout must stop, and `None` while it is too early to tell.
    fn judge(
        &self,
        now: Duration,
        view: &View,
        rollout: &Rollout,
        times: &mut StepTimes,
    ) -> Option<Result<(), String>> {
        if let Some(reason) = rollout
            .conflict(view.kv())
            .or_else(|| lost_node(rollout, view.catalog()))
        {
            return Some(Err(reason));
        }

        // Every node of the step must apply the change before the timeout.
        let goal = rollout
            .written()
            .map_or(TargetVersion::Rollout(rollout.id), TargetVersion::Index);
        let followers = rollout.followers(view.catalog(), view.pushes());
        let progress_of_nodes = followers.iter().map(|follower| {
            let held = self
                .reports
                .get(&follower.node.folded())
                .map(|stored| stored.at(now));
            progress(follower, held.as_ref(), goal)
        });
        let worst = progress_of_nodes
            .max_by_key(|node| node.state)
            .filter(|node| node.state > NodeState::Current);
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
                let detail = if error.is_empty() {
                    error
                } else {
                    format!(": {error}")
                };
                return Some(Err(format!(
                    "{node} has not applied it in {timeout:?}{detail}"
                )));
            }
            Some(_) => return None,
            None => {}
        }

        // Once all nodes have applied the change, the step is held for a while. After the hold, no
        // check may have turned critical, and no service may have disappeared.
        let hold_end = *times.reported_at.get_or_insert(now) + hold;
        if now < hold_end {
            return None;
        }
        let lost = || lost_service(rollout, view.catalog());
        if let Some(reason) = rollout
            .new_critical(view.catalog(), &followers)
            .or_else(lost)
        {
            return Some(Err(reason));
        }

        // Gossip needs several seconds to notice a dead node, so each witness must show that it is
        // alive by reporting after the end of the hold.
        let mut witnesses = rollout.witnesses.keys();
        let Some(silent) = witnesses.find(|node| !self.has_reported_since(node, hold_end)) else {
            return Some(Ok(()));
        };
        let report_wait = if is_quick(rollout) {
            REPEAT_AFTER
        } else {
            2 * REPORT_INTERVAL
        };
        if now < hold_end + timeout.max(report_wait) {
            return None;
        }
        Some(Err(format!("{silent}: it has not reported since the hold")))
    }

    fn has_reported_since(&self, node: &NodeName, since: Duration) -> bool {
        self.reports
            .get(node)
            .is_some_and(|stored| stored.received_at >= since)
    }
}

impl StoredReport {
    /// Returns the report together with its age at the time `now`.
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
