//! The leader's tasks for access control: it writes the built-in rows, removes expired tokens, and
//! holds what agents have counted. Agents send their counts to each new leader.

use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::{AclCommand, AclSettings, UsageReport, UsedRight};
use tribune_state::cache::Cache;
use tribune_state::codec::encoded_bytes;
use tribune_state::copies::CopyScope;
use tribune_state::{Caller, Command, NodeName, View, age};

use super::admission::Admission;
use crate::clock::Clock;
use crate::message::ANSWER_BYTES_MAX;

/// An expired token is refused at once, so its row can wait.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// The memory for the counts of all agents. An agent whose counts are dropped is named as silent.
const REPORTS_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(crate) struct AclTasks {
    /// False for a new leader, and after a restore.
    pub has_built_ins: bool,
    expiry_due: Duration,
    reports: Cache<NodeName, UsageReport, REPORTS_BYTES_MAX>,
}

impl AclTasks {
    /// The commands that are due.
    pub fn tick(
        &mut self,
        clock: &Clock,
        view: &View,
        settings: &AclSettings,
        ids: &mut Admission,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let tables = view.acl();
        if !std::mem::replace(&mut self.has_built_ins, true) {
            let mut settings = settings.clone();
            // A promotion must not turn a forgotten secret into a token of all datacenters.
            let is_copy = view.copies().streams().contains_key(&CopyScope::Access);
            let has_moved = view.copies().ownership().is_some_and(|it| it.was_primary);
            if (view.has_acl_copies() || has_moved) && (settings.is_secondary || is_copy) {
                settings.initial_management = Caller::Anonymous;
            }
            commands = AclCommand::missing(tables, &settings, &ids.uuid().to_string());
        }
        if clock.now() >= self.expiry_due && tables.expired(clock.wall_ms).next().is_some() {
            self.expiry_due = clock.now() + EXPIRY_INTERVAL;
            if age::has_removable_tokens(view, clock.wall_ms) {
                commands.push(AclCommand::RemoveExpired);
            }
        }
        commands.into_iter().map(Command::Acl).collect()
    }

    pub fn keep(&mut self, report: &UsageReport) {
        let bytes =
            size_of_val(report) + size_of_val(report.uses.as_slice()) + encoded_bytes(report);
        self.reports
            .insert(report.node.folded(), report.clone(), bytes);
    }

    /// The counts for one token. Once half of a message is full, only new rules are added.
    pub fn usage(&self, accessor: &str) -> Vec<UsageReport> {
        let mut bytes = 0;
        let mut rules = SortedSet::new();
        let by_node: SortedMap<_, _> = self
            .reports
            .values()
            .map(|report| (&report.node, report))
            .collect();
        let of_token = |report: &UsageReport| {
            let mut report = report.clone();
            report.uses.retain(
                |UsedRight {
                     accessor: id,
                     client,
                     rule,
                     ..
                 }| {
                    id == accessor
                        && (rules.insert((client.is_some(), rule.clone()))
                            || bytes < ANSWER_BYTES_MAX / 2)
                },
            );
            bytes += encoded_bytes(&report);
            (bytes < ANSWER_BYTES_MAX).then_some(report)
        };
        by_node.into_values().map_while(of_token).collect()
    }
}
