//! The rows that describe the cluster and its servers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;

use crate::age::AgeClock;
use crate::ids::{Index, NodeName};
use crate::level::{LEVEL_FIRST, Level};
use crate::table::Table;

/// One server of the cluster. Whether it votes is in Raft's configuration.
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
    /// The highest level that the server can apply.
    pub level: Level,
    /// How often the server has started. If this number falls, its data is an older copy.
    pub boot_count: u64,
}

impl ServerRow {
    /// True if the two servers cannot be in one cluster, because they share an id, name or address.
    pub fn conflicts(&self, other: &ServerRow) -> bool {
        self.shares(other).is_some()
    }

    /// Names the first property that the two servers share although it must be unique.
    pub fn shares(&self, other: &ServerRow) -> Option<&'static str> {
        let shared = [
            (self.name == other.name, "name"),
            (self.address == other.address, "address"),
            (self.node_id == other.node_id, "node ID"),
        ];
        shared
            .into_iter()
            .find_map(|(is_shared, what)| is_shared.then_some(what))
    }
}

/// The servers by Raft id.
pub(crate) type Servers = Table<u64, Arc<ServerRow>>;

/// The cluster's settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct System {
    /// The cluster's id, nil before its first leader.
    pub cluster_id: uuid::Uuid,
    /// The level of the commands that may be written.
    pub level: Level,
    /// External indexes are this much above log positions.
    pub index_base: u64,
    /// The index of the last change of these settings.
    pub index: Index,
    /// The cluster's time in milliseconds since 1970, from the stamps of the applied entries.
    pub stamp_ms: u64,
    /// The recoveries of the cluster after a loss of most servers, oldest first.
    pub recoveries: Vec<Recovery>,
    /// The cluster's running time, which exists from [`crate::level::LEVEL_EXPIRY`] on. A snapshot
    /// stores it in a record of its own.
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
    /// Returns the time for deadlines and ages that users never see. From
    /// [`crate::level::LEVEL_EXPIRY`] on it is the running time, which starts at the date when that
    /// level began. Below that level it is the date.
    pub fn running_ms(&self) -> u64 {
        self.age_clock
            .as_ref()
            .map_or(self.stamp_ms, AgeClock::now_ms)
    }

    /// The lowest index of any answer.
    pub(crate) fn index_min(&self) -> Index {
        self.recoveries
            .last()
            .map_or(Index(1), |recovery| recovery.index)
    }
}

/// The recovery of a cluster from the data of one server. Servers with other recoveries do not
/// belong to the same cluster, although it has the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Recovery {
    /// A random id.
    pub id: uuid::Uuid,
    /// The index from which the cluster continued. Every answer has at least this index, because
    /// the lost servers may have shown higher ones than this data has.
    pub index: Index,
}
