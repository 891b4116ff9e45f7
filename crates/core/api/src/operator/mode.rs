//! The JSON types of `operator/mode`: whether the cluster accepts writes, and whether Consul's
//! agents in its gossip pool use its servers. A move from Consul and back changes both.

use serde::{Deserialize, Serialize};

/// The path of the route.
pub const PATH: &str = "/v1/operator/mode";

/// The answer to `GET` and `PUT`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ModeReport {
    pub mode: Mode,
    /// The index of the last change of the mode; 0 if it has never changed.
    pub index: u64,
    /// False in standby, and while Consul's servers in the pool could elect a leader.
    pub accepts_writes: bool,
    /// False if the server that answers knows no leader. Its mode may then be out of date.
    pub has_leader: bool,
    /// The index of the backup that was last restored as a whole, since the first standby.
    pub restored_backup_index: Option<u64>,
    /// Tribune's servers in the pool, by name, without failed ones that this cluster has removed.
    pub servers: Vec<ModeServer>,
    /// Consul's servers in the pool that have not left it, by name.
    pub consul_servers: Vec<ConsulServer>,
    /// The number of Consul's client agents that are alive in the pool.
    pub consul_clients: u64,
    /// The names of Tribune's agents in the pool that have not left it, including its servers.
    pub tribune_agents: Vec<String>,
}

/// The mode is replicated. It survives restarts and restores, and is in no backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Serving,
    /// The cluster refuses every write but a restore, and no session expires. Consul's agents keep
    /// its servers in their lists.
    Standby,
    /// In standby, and Consul's agents do not see its servers. A new cluster that finds Consul's
    /// servers in its pool begins like this.
    Withdrawn,
}

/// One of Tribune's servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ModeServer {
    pub name: String,
    /// The host and port at which agents reach it.
    pub address: String,
    /// True if it answers gossip.
    pub alive: bool,
    /// True if Consul's agents treat it as a server.
    pub offered: bool,
    /// Its setting `serve_consul_agents`.
    pub serves_consul_agents: bool,
}

/// One of Consul's servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConsulServer {
    pub name: String,
    /// The host and port at which agents reach it.
    pub address: String,
    /// Gossip takes some seconds to notice that a server has stopped.
    pub alive: bool,
}

/// The body of `PUT`. Repeating it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ModeChange {
    /// `Standby` leaves a withdrawn cluster as it is.
    pub mode: Mode,
    /// The names of Consul's servers that the caller has stopped. All agents learn of it at once.
    /// `Serving` needs the name of each one that gossip still considers alive.
    #[serde(default)]
    pub stopped: Vec<String>,
}
