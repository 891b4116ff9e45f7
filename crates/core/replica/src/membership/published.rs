//! What the driver already knows about the members, so that it is told only of changes.

use std::time::Duration;

use tribune_ordering::Order;
use tribune_sorted::SortedMap;
use tribune_state::View;
use tribune_state::system::ServerRow;

use crate::clusters::ClusterTag;
use crate::consensus::members::Members;
use crate::effect::MemberNames;
use crate::no_leader::NoLeaderCause;

/// The operator learns why there is no leader if that does not change for this time. An election is
/// over earlier.
const REPORT_NO_LEADER_AFTER: Duration = Duration::from_secs(5);

/// What the driver knows.
#[derive(Debug, Default)]
pub(crate) struct DriverState {
    /// The servers that it keeps connections to.
    pub(super) connected: Vec<(u64, String)>,
    names: MemberNames,
    /// True once it has the introduction of this server.
    pub(super) is_introduced: bool,
    /// The cluster of this server.
    cluster: Option<ClusterTag>,
    /// Why there is no leader.
    no_leader: Option<NoLeaderCause>,
    /// Since when that has not changed, and whether the operator knows it.
    no_leader_since: Duration,
    is_no_leader_reported: bool,
}

impl DriverState {
    /// True if the driver keeps connections to exactly these servers.
    pub(super) fn is_connected_to(&self, servers: &SortedMap<u64, &str>) -> bool {
        let connected = self
            .connected
            .iter()
            .map(|(id, address)| (*id, address.as_str()));
        connected.eq(servers.iter().map(|(id, address)| (*id, *address)))
    }

    /// The cluster of this server, if the driver does not know it yet.
    pub fn changed_cluster(&mut self, tag: ClusterTag) -> Option<ClusterTag> {
        let is_changed = self.cluster.replace(tag) != Some(tag);
        is_changed.then_some(tag)
    }

    /// Why there is no leader, if that has changed. The second value is true once the operator
    /// should know it.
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
        let is_new = is_due && !std::mem::replace(&mut self.is_no_leader_reported, is_due);
        (is_changed, is_new)
    }

    /// The names of the members, if they have changed. A server that is alone has no others to
    /// report.
    pub fn changed_names(&mut self, view: &View, members: &Members) -> Option<MemberNames> {
        if members.is_changing() {
            return None;
        }
        // Each tick calls this function, so the usual case builds no lists.
        if have_names(view, &members.voters, &self.names.voters)
            && have_names(view, &members.learners, &self.names.learners)
        {
            return None;
        }
        let names = |ids: &[u64]| {
            let rows = view.servers().filter(|row| ids.contains(&row.raft_id));
            let mut names: Vec<_> = rows.map(|row| row.name.to_string()).collect();
            names.order();
            names
        };
        let names = MemberNames {
            voters: names(&members.voters),
            learners: names(&members.learners),
        };
        let is_changed = self.names != names && members.only().is_none();
        self.names.clone_from(&names);
        is_changed.then_some(names)
    }
}

/// True if these servers have these names, in any order. No two servers share a name.
fn have_names(view: &View, ids: &[u64], names: &[String]) -> bool {
    let is_listed = |row: &ServerRow| names.iter().any(|name| name == row.name.as_str());
    ids.len() == names.len() && ids.iter().all(|id| view.server(*id).is_some_and(is_listed))
}

#[cfg(test)]
mod tests {
    use tribune_state::system::SystemCommand;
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
