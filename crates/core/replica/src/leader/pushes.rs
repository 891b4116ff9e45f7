//! The leader's part in distributing changes of keys to the nodes that sync them to files.
//!
//! Each node reports which versions of the keys it has applied. A *rollout* is a change that
//! reaches the nodes in steps. Its *followers* are the nodes that must apply the new values by this
//! step. Its *witnesses* are the nodes that got them, each with the services that it ran then. A
//! step passes once the followers have applied the values, a hold time has gone by without harm,
//! and every witness has reported again.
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
    Follower, HeldReport, NodeProgress, NodeReport, NodeState, PushCommand, Rollout, SyncStatus,
    TargetVersion, lost_node, lost_service, progress,
};
use tribune_state::{Command, Index, Key, NodeName, Permissions, View};

/// How often an agent reports to the leader which versions of keys it has applied. The leader
/// forgets a report after three intervals without a new one.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum size of one node's status report. The leader does not store a larger one.
const REPORT_BYTES_MAX: usize = 512 << 10;
/// The memory limit for the reports in which nodes tell the leader which versions of KV keys they
/// have applied. Above half of this limit, the leader begins to leave details out of new reports,
/// starting with the list of clients that watch keys.
const REPORTS_BYTES_MAX: usize = 64 << 20;
/// The approximate size limit for a page of the nodes' reports, and for a log entry that records
/// which key prefixes they sync. Nodes that do not fit go into the next page or log entry.
const PAGE_BYTES: usize = 256 << 10;
/// If the leader's command to advance or stop a staged rollout has not taken effect after this
/// time, the leader proposes it again.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The minimum time that the leader waits for a node's report before it stops a rollout, if at most
/// `QUICK_NODES_MAX` nodes have the new values. In a larger rollout the nodes report less often, so
/// the leader waits longer.
const QUICK_REPORT_WAIT: Duration = Duration::from_secs(1);

/// While at most this many nodes have a rollout's new values, they report twice a second, so that
/// the rollout advances sooner. The number is limited because frequent reports load the leader.
const QUICK_NODES_MAX: usize = 500;

/// What the leader keeps in memory about the nodes that sync KV keys to files: their status
/// reports, and the timers of rollouts.
#[derive(Debug, Default)]
pub struct Pushes {
    /// The latest status report of each node, by lower-case node name. A report says which version
    /// of the KV keys the node has synced to its files.
    reports: SortedMap<NodeName, StoredReport>,
    /// The total size of `reports`.
    bytes: usize,
    /// The nodes that have changed which key prefixes they sync to files. The leader has yet to
    /// write their new lists of prefixes to the log.
    changed_nodes: BTreeSet<NodeName>,
    /// The timers of each running rollout, by the rollout's id and the number of its current step.
    steps: SortedMap<(Index, usize), StepTimes>,
}

#[derive(Debug)]
struct StoredReport {
    report: Arc<NodeReport>,
    bytes: usize,
    received_at: Duration,
    /// When the node's file sync status (`report.syncs`) last changed. Unlike `received_at`, this
    /// stays the same if the node merely repeats its report.
    changed_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct StepTimes {
    began_at: Duration,
    /// When the leader first saw that every node in this step of the rollout had applied the new
    /// values.
    all_applied_at: Option<Duration>,
    /// When the leader last proposed to advance or stop the rollout. The command is repeated if it
    /// does not take effect soon.
    decided_at: Option<Duration>,
}

impl StepTimes {
    /// Returns the time from which a node's timeout for applying the new values of a rollout is
    /// counted. Normally that is the start of the rollout's current step.
    ///
    /// Once all nodes of the step have applied the values, the leader waits for `hold` to see
    /// whether they do harm. A node may join the step during that wait. Its timeout counts from the
    /// end of the wait, because it might otherwise have expired already.
    fn timeout_start(&self, hold: Duration) -> Duration {
        match self.all_applied_at {
            Some(all_applied_at) => all_applied_at + hold,
            None => self.began_at,
        }
    }
}

/// The leader's decision about the current step of a staged rollout of key changes.
enum Verdict {
    /// The nodes that have received the new key values so far are fine, so the values may go to the
    /// next group of nodes.
    Pass,
    /// Stop the rollout, so that its changed KV values reach no further nodes. The string gives
    /// the reason.
    Stop(String),
}

impl Pushes {
    /// Stores a node's status report. Returns false if the node should report again soon, for one
    /// of these reasons:
    ///
    /// - The report could not be stored.
    /// - The key prefixes that the node syncs are not recorded in the replicated state yet. If the
    ///   node is in the catalog, each report makes the leader try again to record them.
    /// - The node has received new values in a staged rollout, which advances only once the node
    ///   has shown that it is still alive. To limit the load on the leader, this applies only while
    ///   at most `QUICK_NODES_MAX` nodes have the values.
    pub fn keep(&mut self, now: Duration, view: &View, report: &NodeReport) -> bool {
        let node = report.node.folded();
        let is_stored = self.replace_report(now, &node, report);
        if !is_stored {
            return false;
        }

        let state_has_prefixes = view.pushes().follows(&node).eq(&prefixes(report));
        let must_prove_alive = view
            .pushes()
            .running()
            .any(|rollout| has_quick_reports(rollout) && rollout.witnesses.contains_key(&node));
        if !state_has_prefixes && view.catalog().node(&node).is_some() {
            self.changed_nodes.insert(node);
        }
        state_has_prefixes && !must_prove_alive
    }

    /// Replaces the stored status report of `node`. Returns false if the new report exceeds a
    /// memory limit, which leaves the node without any stored report.
    fn replace_report(&mut self, now: Duration, node: &NodeName, report: &NodeReport) -> bool {
        let earlier = self.reports.remove(node);
        self.bytes -= earlier.as_ref().map_or(0, |earlier| earlier.bytes);
        let kept = self.shortened(report);
        let bytes = size_of::<StoredReport>() + encoded_bytes(&kept);
        if bytes > REPORT_BYTES_MAX || self.bytes + bytes > REPORTS_BYTES_MAX {
            return false;
        }

        let changed_at = match earlier {
            Some(earlier) if earlier.report.syncs == kept.syncs => earlier.changed_at,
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
        true
    }

    /// Returns as much of a node's report as the leader has memory to store. First the list of
    /// clients that watch keys is left out, and then each sync's name, hash and error message. Its
    /// prefix and its versions always stay, because a rollout needs them to advance or to stop.
    fn shortened(&self, report: &NodeReport) -> NodeReport {
        let mut kept = report.clone();
        if self.bytes > REPORTS_BYTES_MAX / 2 {
            kept.listeners.clear();
        }
        if self.bytes > REPORTS_BYTES_MAX / 4 * 3 {
            let progress_only = |sync: &SyncStatus| SyncStatus {
                prefix: sync.prefix.clone(),
                applied: sync.applied.clone(),
                failed: sync.failed.clone(),
                ..SyncStatus::default()
            };
            kept.syncs = kept.syncs.iter().map(progress_only).collect();
        }
        kept
    }

    /// Returns one page of the nodes' status reports, cut down to what concerns the keys under
    /// `prefix`.
    ///
    /// The page starts after the node `after`. If the page is full, the second value is the `after`
    /// to pass for the next page.
    pub fn page(
        &self,
        now: Duration,
        prefix: &Key,
        after: &NodeName,
    ) -> (Vec<HeldReport>, Option<NodeName>) {
        let mut page = Vec::new();
        let mut bytes = 0;
        for (node, stored) in self.reports.iter_from(Excluded(after)) {
            let mut report = stored.with_age(now);
            // `HeldReport::keep` cuts the report down to the parts that concern `prefix`.
            let concerns_prefix = report.keep(prefix, &RowFilter::new(&Permissions::All));
            if concerns_prefix {
                bytes += encoded_bytes(&report);
                page.push(report);
            }
            if bytes > PAGE_BYTES {
                return (page, Some(node.clone()));
            }
        }
        (page, None)
    }

    /// Returns the status reports of the nodes that have failed to sync keys. Each report contains
    /// only its failures, and the list is cut off at a size limit.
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
                ..stored.with_age(now)
            };
            bytes += encoded_bytes(&failure);
            // All failures are returned in one response, without pagination. So the size limit is
            // `REPORT_BYTES_MAX`, which is higher than the limit for one page of a paginated list.
            if bytes > REPORT_BYTES_MAX {
                break;
            }
            failures.push(failure);
        }
        failures
    }

    /// Does the leader's periodic work for the nodes that sync KV keys to files. It forgets the
    /// sync status of nodes that have stopped reporting. It returns the commands that store which
    /// key prefixes the nodes sync, and those that advance or stop rollouts (changes of keys that
    /// reach the nodes in steps).
    pub fn tick(&mut self, now: Duration, view: &View) -> Vec<Command> {
        let is_idle =
            self.reports.is_empty() && self.changed_nodes.is_empty() && self.steps.is_empty();
        if is_idle && view.pushes().running().next().is_none() {
            return Vec::new();
        }

        let outdated = self
            .reports
            .remove_if(|_, stored| now > stored.received_at + 3 * REPORT_INTERVAL);
        self.bytes -= outdated.map(|(_, stored)| stored.bytes).sum::<usize>();

        let mut commands = Vec::new();
        if let Some(command) = self.record_prefixes_command() {
            commands.push(command);
        }
        self.tick_rollouts(now, view, &mut commands);
        commands.into_iter().map(Command::Push).collect()
    }

    /// Updates the timers of the running rollouts, and adds the commands that advance or stop them.
    fn tick_rollouts(&mut self, now: Duration, view: &View, commands: &mut Vec<PushCommand>) {
        // A rollout reaches the nodes in steps, and `self.steps` records when each rollout's
        // current step began and how far it has got. Build that map afresh, so that finished steps
        // drop out.
        let mut steps = SortedMap::new();
        for rollout in view.pushes().running() {
            let step_number = rollout.begun.len();
            let step = (rollout.id, step_number);
            let just_begun = StepTimes {
                began_at: now,
                all_applied_at: None,
                decided_at: None,
            };
            let mut times = self.steps.get(&step).copied().unwrap_or(just_begun);
            let may_propose = times.decided_at.is_none_or(|at| now >= at + REPEAT_AFTER);
            if may_propose && let Some(verdict) = self.judge(now, view, rollout, &mut times) {
                times.decided_at = Some(now);
                commands.push(match verdict {
                    Verdict::Pass => PushCommand::Pass {
                        id: rollout.id,
                        step: step_number as u64,
                    },
                    Verdict::Stop(reason) => PushCommand::Stop {
                        prefix: rollout.prefix.clone(),
                        id: Some(rollout.id),
                        why: reason,
                    },
                });
            }
            steps.insert(step, times);
        }
        self.steps = steps;
    }

    /// Returns a command that records in the replicated state which key prefixes each node syncs to
    /// local files. It covers only the nodes whose prefixes have changed.
    fn record_prefixes_command(&mut self) -> Option<PushCommand> {
        let mut nodes = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some(node) = self.changed_nodes.pop_first()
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

    /// Decides whether a rollout may go on to its next step. Returns `None` while it is too early
    /// to tell. Each step has three phases:
    ///
    /// 1. The step's nodes apply the new values. This function records in `times` when all have
    ///    done so.
    /// 2. The leader waits for the configured `hold` time, to see whether the values do harm.
    /// 3. Each node that has the values sends another status report, to prove that it is still
    ///    alive.
    fn judge(
        &self,
        now: Duration,
        view: &View,
        rollout: &Rollout,
        times: &mut StepTimes,
    ) -> Option<Verdict> {
        if let Some(reason) = rollout
            .conflict(view.kv())
            .or_else(|| lost_node(rollout, view.catalog()))
        {
            return Some(Verdict::Stop(reason));
        }

        // Phase 1: each node that should have the new values by this step must apply them within
        // `timeout`.
        let followers = rollout.followers(view.catalog(), view.pushes());
        let timeout = Duration::from_millis(rollout.plan.timeout_ms);
        let hold = Duration::from_millis(rollout.plan.hold_ms);
        let is_late = now >= times.timeout_start(hold) + timeout;
        if let Some(worst) = self.worst_lagging_node(now, rollout, &followers) {
            return stop_reason(&worst, is_late, timeout).map(Verdict::Stop);
        }

        // Phase 2: the nodes have applied the new values. Wait for the duration `hold`, so that any
        // harm has time to show. Then stop the rollout if a health check on those nodes has turned
        // critical, or a service has disappeared.
        let all_applied_at = *times.all_applied_at.get_or_insert(now);
        let hold_end = all_applied_at + hold;
        if now < hold_end {
            return None;
        }
        let lost = || lost_service(rollout, view.catalog());
        if let Some(reason) = rollout
            .new_critical(view.catalog(), &followers)
            .or_else(lost)
        {
            return Some(Verdict::Stop(reason));
        }

        self.judge_witnesses(now, rollout, hold_end, timeout)
    }

    /// Checks that the nodes which have received a rollout's new values are still alive. The values
    /// may have crashed a node, which gossip needs several seconds to notice.
    ///
    /// `hold_end` is the end of the period in which the leader watched for harm. The rollout may
    /// advance once each of those nodes has sent a status report since then. It is stopped if a
    /// node stays silent for too long.
    fn judge_witnesses(
        &self,
        now: Duration,
        rollout: &Rollout,
        hold_end: Duration,
        timeout: Duration,
    ) -> Option<Verdict> {
        let mut witnesses = rollout.witnesses.keys();
        let Some(silent) = witnesses.find(|node| !self.has_reported_since(node, hold_end)) else {
            return Some(Verdict::Pass);
        };
        let report_wait = if has_quick_reports(rollout) {
            QUICK_REPORT_WAIT
        } else {
            2 * REPORT_INTERVAL
        };
        if now < hold_end + timeout.max(report_wait) {
            return None;
        }
        let reason = format!("{silent}: it has not reported since the hold");
        Some(Verdict::Stop(reason))
    }

    /// Finds the node that is doing worst at applying the new KV values of `rollout`, and returns
    /// its progress. For example, a node that has failed is worse than one that is merely behind.
    ///
    /// `followers` are the nodes that should have the values by now, and not Raft followers.
    /// Returns `None` if all of them have applied the values.
    fn worst_lagging_node(
        &self,
        now: Duration,
        rollout: &Rollout,
        followers: &[Follower],
    ) -> Option<NodeProgress> {
        // Each node tells the leader which version of the keys it has applied. A rollout delivers
        // new values to the nodes in steps, and writes them to the KV store only in its last step.
        // Until that write, the rollout's id identifies the new version. Afterwards, the write's
        // index does.
        let goal = match rollout.written() {
            Some(index) => TargetVersion::Index(index),
            None => TargetVersion::Rollout(rollout.id),
        };
        let progress_of_nodes = followers.iter().map(|follower| {
            let report = self
                .reports
                .get(&follower.node.folded())
                .map(|stored| stored.with_age(now));
            progress(follower, report.as_ref(), goal)
        });
        // `NodeState` is ordered from best (`Current`) to worst (`Failed`).
        progress_of_nodes
            .max_by_key(|node| node.state)
            .filter(|node| node.state > NodeState::Current)
    }

    fn has_reported_since(&self, node: &NodeName, since: Duration) -> bool {
        self.reports
            .get(node)
            .is_some_and(|stored| stored.received_at >= since)
    }
}

impl StoredReport {
    /// Returns the node's report of which versions of KV keys it has synced to its files, together
    /// with the time since those versions or their status last changed.
    fn with_age(&self, now: Duration) -> HeldReport {
        let age_ms = now.saturating_sub(self.changed_at).as_millis();
        HeldReport {
            report: self.report.clone(),
            age_ms: age_ms.try_into().unwrap_or(u64::MAX),
        }
    }
}

/// Explains why a rollout must stop because of a node that has not applied the new key values.
/// Returns `None` if the node may still apply them before the `timeout`.
fn stop_reason(lagging: &NodeProgress, is_late: bool, timeout: Duration) -> Option<String> {
    let NodeProgress { node, error, .. } = lagging;
    if matches!(lagging.state, NodeState::Failed | NodeState::Down) {
        // The node's error message may be missing. When the leader runs short of memory for the
        // nodes' status reports, it stores them without their error messages.
        if error.is_empty() {
            return Some(format!("{node} has failed to apply it"));
        }
        return Some(format!("{node}: {error}"));
    }
    if !is_late {
        return None;
    }
    let separator = if error.is_empty() { "" } else { ": " };
    Some(format!(
        "{node} has not applied it in {timeout:?}{separator}{error}"
    ))
}

fn prefixes(report: &NodeReport) -> BTreeSet<Key> {
    report
        .syncs
        .iter()
        .map(|sync| Key::from(sync.prefix.as_str()))
        .collect_set()
}

/// True if the nodes that have this rollout's new values should report to the leader twice a
/// second, instead of every `REPORT_INTERVAL`. That lets the rollout advance sooner, but loads the
/// leader, so it is done only while few enough nodes have the values.
fn has_quick_reports(rollout: &Rollout) -> bool {
    rollout.witnesses.len() <= QUICK_NODES_MAX
}

#[cfg(test)]
mod tests {
    use tribune_state::Store;
    use tribune_state::push::KeysVersion;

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

    #[test]
    fn a_shortened_report_still_shows_the_progress_of_its_node() {
        let view = Store::default().view();
        let mut pushes = Pushes {
            bytes: REPORTS_BYTES_MAX / 8 * 7,
            ..Pushes::default()
        };
        let version = |index| KeysVersion {
            index,
            pushes: vec![index + 1],
        };
        let progress = SyncStatus {
            prefix: "app/".to_owned(),
            applied: Some(version(5)),
            failed: Some(version(8)),
            ..SyncStatus::default()
        };
        let report = NodeReport {
            node: "web-1".into(),
            syncs: vec![SyncStatus {
                name: "/etc/app".to_owned(),
                hash: "0123abcd".to_owned(),
                error: "the command failed".to_owned(),
                ..progress.clone()
            }],
            listeners: Vec::new(),
        };
        pushes.keep(Duration::ZERO, &view, &report);
        pushes.keep(REPORT_INTERVAL, &view, &report);

        let stored = pushes.reports.get(&report.node).expect("stored");
        assert_eq!(stored.report.syncs, [progress]);
        assert_eq!(stored.changed_at, Duration::ZERO);
    }

    #[test]
    fn a_failure_without_a_message_stops_a_rollout_with_a_reason() {
        let failed = NodeProgress {
            node: "web-1".to_owned(),
            state: NodeState::Failed,
            ..NodeProgress::default()
        };
        let is_late = false;
        assert_eq!(
            stop_reason(&failed, is_late, Duration::ZERO).as_deref(),
            Some("web-1 has failed to apply it")
        );
    }
}
