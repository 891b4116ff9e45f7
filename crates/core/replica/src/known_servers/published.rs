//! Remembers which facts about the cluster's members have been reported to the driver (the code
//! that runs the replica and does its I/O), so that the driver is told only of changes.

use std::time::Duration;

use tribune_ordering::Order;
use tribune_sorted::SortedMap;
use tribune_state::View;
use tribune_state::cluster_settings::ServerRow;

use crate::cluster_identity::ClusterTag;
use crate::consensus::members::Members;
use crate::effect::MemberNames;
use crate::no_leader::NoLeaderCause;

/// The reason for having no leader is reported to the operator once it has stayed the same for this
/// long. A normal election finishes sooner, and is not reported.
const REPORT_NO_LEADER_AFTER: Duration = Duration::from_secs(5);

/// The facts about membership that the replica last reported to its driver (the code that runs the
/// replica and does its I/O).
#[derive(Debug, Default)]
pub(crate) struct DriverState {
    /// The Raft id and address of each server in the last `Effect::Connect`, which tells the
    /// network layer which connections to keep open.
    pub(super) connected: Vec<(u64, String)>,
    /// The names of the voters and learners at the last call of `changed_names`. They are kept to
    /// detect a change.
    names: MemberNames,
    /// True once the network layer has been given this server's `Hello` message. The network layer
    /// sends that message first on every new connection.
    pub(super) is_introduced: bool,
    /// The cluster of this server.
    cluster: Option<ClusterTag>,
    /// Why there is no leader.
    no_leader: Option<NoLeaderCause>,
    /// When `no_leader` last changed.
    no_leader_since: Duration,
    /// True once the current reason why the cluster has no leader has been reported to the
    /// operator.
    is_no_leader_reported: bool,
}

impl DriverState {
    /// True if the network layer was last told to stay connected to exactly these servers.
    pub(super) fn is_connected_to(&self, servers: &SortedMap<u64, &str>) -> bool {
        let connected = self
            .connected
            .iter()
            .map(|(id, address)| (*id, address.as_str()));
        connected.eq(servers.iter().map(|(id, address)| (*id, *address)))
    }

    /// Records the gossip tag that says which cluster this server belongs to. Returns the tag if it
    /// has changed, so that the caller can announce it.
    pub fn changed_cluster(&mut self, tag: ClusterTag) -> Option<ClusterTag> {
        if self.cluster == Some(tag) {
            return None;
        }
        self.cluster = Some(tag);
        Some(tag)
    }

    /// Records `cause`, the reason why the cluster has no leader, and returns `(is_changed,
    /// must_report)`.
    ///
    /// `is_changed` is true if the cause differs from that of the last call. `must_report` is true
    /// if the operator should be notified. That happens once, when a cause has lasted for
    /// `REPORT_NO_LEADER_AFTER`.
    pub fn changed_no_leader(
        &mut self,
        now: Duration,
        cause: &Option<NoLeaderCause>,
    ) -> (bool, bool) {
        let is_changed = self.no_leader != *cause;
        if is_changed {
            self.no_leader.clone_from(cause);
            self.no_leader_since = now;
            self.is_no_leader_reported = false;
        }
        let is_due = cause.is_some() && now >= self.no_leader_since + REPORT_NO_LEADER_AFTER;
        let must_report = is_due && !self.is_no_leader_reported;
        if must_report {
            self.is_no_leader_reported = true;
        }
        (is_changed, must_report)
    }

    /// Returns the names of the cluster's members if they have changed since the previous call, so
    /// that the caller can log the change. Returns `None` during a membership change. Also returns
    /// `None` while the cluster has only one server, because that list would tell the operator
    /// nothing.
    pub fn changed_names(&mut self, view: &View, members: &Members) -> Option<MemberNames> {
        if members.is_changing() {
            return None;
        }
        // Each tick calls this function, and the members' names rarely change. So check for a
        // change before allocating new lists of names.
        if have_names(view, &members.voters, &self.names.voters)
            && have_names(view, &members.learners, &self.names.learners)
        {
            return None;
        }
        let names = MemberNames {
            voters: sorted_names(view, &members.voters),
            learners: sorted_names(view, &members.learners),
        };
        let is_single_server = members.only().is_some();
        // Return the members' names for logging only if they have changed since the previous call.
        // They can be unchanged even though the membership has changed, because a server that has
        // just joined may not have its name in the replicated state yet.
        let must_report = self.names != names && !is_single_server;
        self.names.clone_from(&names);
        must_report.then_some(names)
    }
}

fn sorted_names(view: &View, ids: &[u64]) -> Vec<String> {
    let mut names: Vec<String> = view
        .servers()
        .filter(|row| ids.contains(&row.raft_id))
        .map(|row| row.name.to_string())
        .collect();
    names.order();
    names
}

/// True if these servers have these names, in any order. No two servers share a name.
fn have_names(view: &View, ids: &[u64], names: &[String]) -> bool {
    let is_listed = |row: &ServerRow| names.iter().any(|name| name == row.name.as_str());
    ids.len() == names.len() && ids.iter().all(|id| view.server(*id).is_some_and(is_listed))
}

#[cfg(test)]
mod tests {
    use tribune_state::cluster_settings::SystemCommand;
    use tribune_state::{Command, Entry, LogIndex, Stamp, Store};

    use super::*;

    #[test]
    fn new_voters_are_reported_when_the_old_ones_are_not_needed_any_more() {
        let mut store = Store::default();
        for raft_id in 1..=3 {
            let address = format!("node{raft_id}");
            let name = address.as_str().into();
            let node_id = uuid::Uuid::from_u128(raft_id.into());
            let row = ServerRow {
                raft_id,
                name,
                node_id,
                address,
                ..ServerRow::default()
            };
            let command = Command::System(SystemCommand::PutServer(Box::new(row)));
            store.apply(&Entry {
                at: LogIndex(raft_id),
                stamp: Stamp::default(),
                command,
            });
        }
        let mut driver = DriverState::default();
        let view = store.view();
        let after = Members::of_voters(&[1, 2, 3]);
        let during = Members {
            old_voters: vec![1],
            ..after.clone()
        };
        assert_eq!(driver.changed_names(&view, &during), None);
        assert_eq!([1, 2].map(|id| during.is_voter(id)), [true, false]);
        let names = driver
            .changed_names(&view, &after)
            .map(|names| names.voters);
        assert_eq!(names.unwrap_or_default(), ["node1", "node2", "node3"]);
    }
}
