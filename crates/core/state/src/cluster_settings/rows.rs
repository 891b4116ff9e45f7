//! The rows that describe the cluster and its servers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::age_clock::AgeClock;
use crate::ids::{Index, NodeName};
use crate::level::{LEVEL_FIRST, Level};
use crate::table::Table;

/// One server of the cluster. Raft's configuration, not this row, says whether the server votes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct ServerRow {
    /// The id of the server's log. A server whose data was deleted comes back with a new id.
    pub raft_id: u64,
    /// The id of the server's node.
    pub node_id: uuid::Uuid,
    /// The name of the server's node.
    pub name: NodeName,
    /// The host and port at which other servers reach this one.
    pub address: String,
    /// The version of Tribune that the server runs.
    pub version: String,
    /// The newest format version of log commands (`Level`) that this server supports.
    pub level: Level,
    /// How often the server has started. If this number falls, the server's data directory was
    /// replaced by an older copy.
    pub boot_count: u64,
}

impl ServerRow {
    /// Returns true if the two servers cannot be in the same cluster, because they share a node id,
    /// a name or an address.
    pub fn conflicts(&self, other: &ServerRow) -> bool {
        self.shares(other).is_some()
    }

    /// Returns the name of the first property that must be unique but that both servers share.
    pub fn shares(&self, other: &ServerRow) -> Option<&'static str> {
        if self.name == other.name {
            Some("name")
        } else if self.address == other.address {
            Some("address")
        } else if self.node_id == other.node_id {
            Some("node ID")
        } else {
            None
        }
    }
}

/// The servers by Raft id.
pub(crate) type Servers = Table<u64, Arc<ServerRow>>;

/// Data about the cluster itself, such as its id, the format version of its log, and its current
/// time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// The cluster's id, which is nil until the cluster has had a leader.
    pub cluster_id: uuid::Uuid,
    /// The newest format version of log commands that the cluster may write. It rises only when
    /// every server supports the next version.
    pub level: Level,
    /// The offset that is added to a Raft log position to get the index that clients see. A restore
    /// raises the offset, so that new writes get higher indexes than the rows from the backup have.
    pub index_base: u64,
    /// The index of the last change of these settings.
    pub index: Index,
    /// The cluster's time in milliseconds since 1970, taken from the leader's timestamps on the
    /// applied log entries.
    pub stamp_ms: u64,
    /// The recoveries of the cluster after a loss of most servers, oldest first.
    pub recoveries: Vec<Recovery>,
    /// Measures how long the cluster has been running. This gives the age of stored data, such as a
    /// token or an old value of a key, even if a leader's system clock jumps. It is `None` until
    /// the cluster's format version reaches [`crate::level::LEVEL_EXPIRY`]. A snapshot stores it in
    /// a separate record.
    #[serde(skip)]
    pub age_clock: Option<AgeClock>,
}

impl Default for System {
    fn default() -> System {
        System {
            cluster_id: uuid::Uuid::nil(),
            level: LEVEL_FIRST,
            index_base: 0,
            index: Index(0),
            stamp_ms: 0,
            recoveries: Vec::new(),
            age_clock: None,
        }
    }
}

impl System {
    /// Returns the current time for measuring deadlines and ages. It advances only while the
    /// cluster runs, and a large jump of the system clock does not affect it. It is not a real
    /// date, and must not be shown to users.
    ///
    /// Older versions of Tribune cannot measure this time. So until all servers support the data
    /// format [`crate::level::LEVEL_EXPIRY`], this returns the wall-clock time instead.
    pub fn running_ms(&self) -> u64 {
        self.age_clock
            .as_ref()
            .map_or(self.stamp_ms, AgeClock::now_ms)
    }

    /// Returns the lowest index that a query may report, which is normally 1.
    ///
    /// If the cluster has lost its quorum and was rebuilt from one server, this is the index at
    /// which it resumed. The lost servers may have shown clients higher indexes than the surviving
    /// server had, and a client must not see its index go backwards.
    pub(crate) fn index_min(&self) -> Index {
        self.recoveries
            .last()
            .map_or(Index(1), |recovery| recovery.index)
    }
}

/// One recovery of a cluster from the data of a single server. Servers with different lists of
/// recoveries do not belong to the same cluster, even if their cluster id is the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Recovery {
    /// A random id, generated each time that a cluster is rebuilt from one server's data after
    /// losing its quorum.
    pub id: uuid::Uuid,
    /// The index at which the cluster resumed after it had lost its quorum and was rebuilt from one
    /// server. Every query reports at least this index, because the lost servers may have shown
    /// clients higher indexes than the surviving server had.
    pub index: Index,
}
