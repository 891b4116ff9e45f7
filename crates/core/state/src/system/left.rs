//! Servers that have left the cluster, or are about to: the leader removes them from the Raft
//! configuration. They stay listed for a while, as in Consul.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{ServerRow, Servers};
use crate::table::Table;

/// The maximum number of servers that have left. The oldest is forgotten first.
pub const LEFT_SERVERS_MAX: usize = 64;

/// Why a server left. Variants are appended, never reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum LeaveReason {
    /// It asked for that, because it was about to stop. Its next start brings it back.
    Stopped {
        /// Identifies the start of the server that asked.
        process: u64,
    },
    /// It was gone. It comes back by itself.
    Gone,
    /// As [`LeaveReason::Gone`], and it is not listed any more.
    Pruned,
    /// An operator removed it. Its data directory never comes back while it is listed.
    Removed,
}

/// A server that has left, or is about to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct LeftServer {
    pub server: ServerRow,
    pub reason: LeaveReason,
    /// The time of the entry, as [`super::System::running_ms`].
    pub since_ms: u64,
}

impl LeftServer {
    /// True if this start of the server may join again.
    pub fn may_return(&self, process: u64) -> bool {
        match self.reason {
            LeaveReason::Stopped { process: stopped } => stopped != process,
            LeaveReason::Gone | LeaveReason::Pruned => true,
            LeaveReason::Removed => false,
        }
    }
}

/// The servers that have left, by Raft id.
pub(crate) type LeftServers = Table<u64, Arc<LeftServer>>;

/// Records that a server leaves. True if this changes anything.
pub(super) fn leave(
    servers: &Servers,
    left: &mut LeftServers,
    raft_id: u64,
    reason: LeaveReason,
    now_ms: u64,
) -> bool {
    let known = left.get(&raft_id).cloned();
    let is_member = servers.get(&raft_id).is_some();
    if reason == LeaveReason::Pruned && !is_member {
        return left.remove(&raft_id).is_some();
    }
    // Only a new reason of an operator counts for a server that has left already.
    if known
        .as_ref()
        .is_some_and(|known| known.reason == reason || reason == LeaveReason::Gone)
    {
        return false;
    }
    let server = servers.get(&raft_id).map(|row| (**row).clone());
    let Some(server) = server.or(known.map(|known| known.server.clone())) else {
        return false;
    };
    left.insert(
        raft_id,
        Arc::new(LeftServer {
            server,
            reason,
            since_ms: now_ms,
        }),
    );
    if left.len() > LEFT_SERVERS_MAX {
        let oldest = left
            .values()
            .min_by_key(|left| (left.since_ms, left.server.raft_id));
        let oldest = oldest.map(|left| left.server.raft_id);
        oldest.into_iter().for_each(|id| drop(left.remove(&id)));
    }
    true
}
