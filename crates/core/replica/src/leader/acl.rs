//! The leader's tasks for access control: it writes the built-in rows, removes expired tokens, and
//! holds the agents' counts of which rules each token used. Agents resend them to each new leader.

use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::{AclCommand, AclSettings, UsageReport, UsedPermission};
use tribune_state::cache::Cache;
use tribune_state::codec::encoded_bytes;
use tribune_state::replication::CopyScope;
use tribune_state::{Caller, Command, NodeName, View, age_clock};

use super::admission::Admission;
use crate::clock::Clock;
use crate::message::ANSWER_BYTES_MAX;

/// The minimum time between two removals of expired tokens. An expired token is refused at once,
/// so deleting its row is not urgent.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// The memory limit for the reports in which agents count the ACL rules that each token has used.
/// An agent whose report is evicted is listed as not having reported.
const REPORTS_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(crate) struct AclTasks {
    /// True once this leader has checked that the built-in ACL rows exist. A restore resets it.
    pub has_built_ins: bool,
    /// The earliest time at which the leader next looks for expired tokens to delete.
    expiry_due: Duration,
    /// Each agent's latest counts of the rules that tokens have used, by lowercase node name.
    reports: Cache<NodeName, UsageReport, REPORTS_BYTES_MAX>,
}

impl AclTasks {
    /// Returns the commands that create missing built-in rows and remove expired tokens.
    pub fn tick(
        &mut self,
        clock: &Clock,
        view: &View,
        settings: &AclSettings,
        admission: &mut Admission,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let tables = view.acl();
        if !self.has_built_ins {
            self.has_built_ins = true;
            let mut settings = settings.clone();
            if ignores_initial_token(view, &settings) {
                // In this secondary datacenter, the initial management token may be a leftover in
                // an old configuration file, so do not create it. If this datacenter later became
                // the primary, the token would grant full access everywhere. `Caller::Anonymous`
                // stands for "no token".
                settings.initial_management = Caller::Anonymous;
            }
            commands = AclCommand::missing(tables, &settings, &admission.uuid().to_string());
        }

        if clock.now() >= self.expiry_due && tables.expired(clock.wall_ms).next().is_some() {
            self.expiry_due = clock.now() + EXPIRY_INTERVAL;
            // The wall clock says that a token has expired. But if that clock has jumped ahead,
            // deleting the token would destroy one that is still valid. So also check the cluster's
            // running time, which is measured separately. Normally, a token is deleted only if the
            // cluster has run for the token's whole TTL since creating it.
            if age_clock::has_removable_tokens(view, clock.wall_ms) {
                commands.push(AclCommand::RemoveExpired);
            }
        }
        commands.into_iter().map(Command::Acl).collect()
    }

    /// Stores an agent's counts of the ACL rules that each token has used, in place of its previous
    /// counts.
    pub fn keep(&mut self, report: &UsageReport) {
        let bytes =
            size_of_val(report) + size_of_val(report.uses.as_slice()) + encoded_bytes(report);
        self.reports
            .insert(report.node.folded(), report.clone(), bytes);
    }

    /// Returns, for each agent, how often the token with this accessor has used each ACL rule.
    ///
    /// The response has a size limit. Once it is half full, the remaining space is saved for rules
    /// that no earlier agent has listed, so that as many different rules as possible appear.
    pub fn usage(&self, accessor: &str) -> Vec<UsageReport> {
        let mut response_bytes = 0;
        let mut listed_rules = SortedSet::new();
        let by_node: SortedMap<_, _> = self
            .reports
            .values()
            .map(|report| (&report.node, report))
            .collect();
        let mut reports = Vec::new();
        for report in by_node.into_values() {
            let mut report = report.clone();
            report.uses.retain(|used: &UsedPermission| {
                if used.accessor != accessor {
                    return false;
                }
                // Once the response is half full, add only the ACL rules that are not in it yet. A
                // rule's use by requests without a token counts as different from its use by
                // requests with one.
                let is_without_token = used.client.is_some();
                let is_new_rule = listed_rules.insert((is_without_token, used.rule.clone()));
                is_new_rule || response_bytes < ANSWER_BYTES_MAX / 2
            });
            response_bytes += encoded_bytes(&report);
            // The response lists each agent's use of ACL rules, sorted by node name. Once it
            // reaches its size limit, leave out the remaining agents.
            if response_bytes >= ANSWER_BYTES_MAX {
                break;
            }
            reports.push(report);
        }
        reports
    }
}

/// True if the leader must not create the initial management token from its configuration. That is
/// the case in a secondary datacenter that holds replicated ACLs, or that used to be the primary.
///
/// An operator may have left the token in an old configuration file by accident. If the leader
/// created the token, and this datacenter later became the primary, the token would grant full
/// access in all datacenters.
fn ignores_initial_token(view: &View, settings: &AclSettings) -> bool {
    let replicates_acls = view.copies().streams().contains_key(&CopyScope::Access);
    let was_primary = view
        .copies()
        .ownership()
        .is_some_and(|ownership| ownership.was_primary);
    let has_shared_rows = view.has_acl_copies() || was_primary;
    let is_secondary = settings.is_secondary || replicates_acls;
    has_shared_rows && is_secondary
}
