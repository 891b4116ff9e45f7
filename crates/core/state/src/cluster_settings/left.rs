//! Servers that have left the cluster, or are about to: the leader removes them from the Raft
//! configuration. They stay listed for a while, as in Consul.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{ServerRow, Servers};
use crate::table::Table;

/// The maximum number of departed servers that stay listed. The oldest is forgotten first.
pub const LEFT_SERVERS_MAX: usize = 64;

/// Why a server left the cluster. Variants are only appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum LeaveReason {
    /// The server asked to leave because it was shutting down. It rejoins when it starts again.
    Stopped {
        /// The random id of the server process that asked to leave. The server may rejoin only with
        /// a different id, which shows that it has restarted and is not still shutting down.
        process: u64,
    },
    /// The server was removed because it was no longer running. It may rejoin by itself.
    Gone,
    /// The server was removed and may rejoin by itself, as with [`LeaveReason::Gone`]. In addition,
    /// it is dropped from the list of servers that have left.
    Pruned,
    /// An operator removed the server. While it is listed as having left, it cannot rejoin with the
    /// same data directory.
    Removed,
}

/// A server that has left, or is about to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct LeftServer {
    pub server: ServerRow,
    pub reason: LeaveReason,
    /// When the server left, measured in the cluster's running time
    /// ([`super::System::running_ms`]). That clock advances only while the cluster runs, so the
    /// value is not a date.
    pub since_ms: u64,
}

impl LeftServer {
    /// Returns true if the server may rejoin the cluster. `process` is the id of the server's
    /// current process, which changes on every restart. A server that left in order to shut down
    /// may rejoin only after a restart.
    pub fn may_return(&self, process: u64) -> bool {
        match self.reason {
            LeaveReason::Stopped { process: stopped } => stopped != process,
            LeaveReason::Gone | LeaveReason::Pruned => true,
            LeaveReason::Removed => false,
        }
    }
}

/// The servers that have left the cluster, by Raft id.
pub(crate) type LeftServers = Table<u64, Arc<LeftServer>>;

/// Records that a server is leaving. Returns true if anything changed.
pub(super) fn leave(
    servers: &Servers,
    left_servers: &mut LeftServers,
    raft_id: u64,
    reason: LeaveReason,
    now_ms: u64,
) -> bool {
    let previous = left_servers.get(&raft_id).cloned();
    let is_member = servers.get(&raft_id).is_some();
    // The reason `Pruned` means that the server should be forgotten entirely. If it is not a member
    // of the cluster, just delete it from `left_servers`, the list of departed servers. A member
    // must first be put on that list, because the leader removes the listed servers from Raft.
    // `remove_server` then takes it off the list again.
    if reason == LeaveReason::Pruned && !is_member {
        let was_listed = left_servers.remove(&raft_id).is_some();
        return was_listed;
    }

    // A new reason replaces the recorded one, except for `Gone`. That reason says only that the
    // server is not running, and allows it to rejoin. It must not replace a reason such as
    // `Removed`, which forbids rejoining.
    if let Some(previous) = &previous
        && (previous.reason == reason || reason == LeaveReason::Gone)
    {
        return false;
    }

    let server = match (servers.get(&raft_id), previous) {
        (Some(member), _) => ServerRow::clone(member),
        (None, Some(previous)) => previous.server.clone(),
        (None, None) => return false,
    };
    left_servers.insert(
        raft_id,
        Arc::new(LeftServer {
            server,
            reason,
            since_ms: now_ms,
        }),
    );

    if left_servers.len() > LEFT_SERVERS_MAX {
        forget_oldest(left_servers);
    }
    true
}

fn forget_oldest(left_servers: &mut LeftServers) {
    let oldest_id = left_servers
        .values()
        .min_by_key(|entry| (entry.since_ms, entry.server.raft_id))
        .map(|entry| entry.server.raft_id);
    if let Some(oldest_id) = oldest_id {
        left_servers.remove(&oldest_id);
    }
}
