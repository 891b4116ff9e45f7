//! The JSON types of `operator/mode`: whether the cluster accepts writes, and whether Consul's
//! agents in its gossip pool use its servers. A migration from or to Consul changes both.

use serde::{Deserialize, Serialize};

/// The URL path at which the HTTP API reports and changes whether the cluster accepts writes.
pub const PATH: &str = "/v1/operator/mode";

/// The response to `GET` and `PUT` of `operator/mode`. It says whether the cluster accepts writes,
/// and which of Consul's and Tribune's agents are in its gossip pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ModeReport {
    pub mode: Mode,
    /// The index at which the `mode` field last changed, or 0 if it has never changed.
    pub index: u64,
    /// Whether the cluster accepts writes. This is false unless `mode` is `Serving`.
    ///
    /// During a migration, Consul's servers share a gossip pool with Tribune's, and only one of the
    /// two products may accept writes. So this is also false while Consul's servers could elect a
    /// leader.
    pub accepts_writes: bool,
    /// False if the answering server knows no leader. The `mode` that it reports may then be out of
    /// date.
    pub has_leader: bool,
    /// The index at which the most recently restored full backup was taken. A migration from Consul
    /// reads this to verify that Consul's data has arrived.
    ///
    /// Restores are recorded only once the field `mode` has been set for the first time, as it is
    /// at the start of a migration. Until such a restore, this is `None`.
    pub restored_backup_index: Option<u64>,
    /// Tribune's servers in the gossip pool, sorted by name. Failed servers that this cluster has
    /// removed are omitted.
    pub servers: Vec<ModeServer>,
    /// Consul's servers that have not left the gossip pool, sorted by name.
    pub consul_servers: Vec<ConsulServer>,
    /// The number of Consul's client agents that are alive in the pool.
    pub consul_clients: u64,
    /// The names of Tribune's agents in the pool that have not left it, including its servers.
    pub tribune_agents: Vec<String>,
}

/// Whether a cluster accepts writes, and whether Consul's agents use its servers.
///
/// During a migration from or to Consul, the servers of both products share one gossip pool. The
/// mode keeps Tribune's servers from taking writes or requests while Consul's servers are in
/// charge. It is replicated through Raft and survives restarts. It is not part of a backup, so a
/// restore does not change it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Serving,
    /// The cluster is read-only, for example while its data is migrated from or to Consul. It
    /// refuses ordinary writes but accepts a restore, and no session expires. Unlike in the mode
    /// `Withdrawn`, Consul's agents can still recognise Tribune's servers and send them requests.
    Standby,
    /// The cluster refuses writes as in `Standby`. In addition, Consul's agents do not recognise
    /// Tribune's servers as servers, and so send them no requests. A new cluster starts in this
    /// mode if it finds Consul's servers in its gossip pool.
    Withdrawn,
}

/// One of Tribune's servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ModeServer {
    pub name: String,
    /// The host and port at which agents reach the server.
    pub address: String,
    /// True if the server responds to gossip.
    pub alive: bool,
    /// True if Consul's agents treat this node as a server.
    pub offered: bool,
    /// The value of the server's setting `serve_consul_agents`.
    pub serves_consul_agents: bool,
}

/// One of Consul's servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConsulServer {
    pub name: String,
    /// The host and port at which agents reach the server.
    pub address: String,
    /// True if gossip considers the server alive. It takes a few seconds to notice a stopped
    /// server.
    pub alive: bool,
}

/// The body of `PUT operator/mode`. Sending the same request again changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ModeChange {
    /// The cluster's new mode, which decides whether it accepts writes.
    ///
    /// A request for `Standby` (refuse writes) is ignored if the cluster is in the mode `Withdrawn`
    /// (refuse writes, and hide from Consul's agents). That cluster already refuses writes, and it
    /// stays hidden.
    pub mode: Mode,
    /// During a migration, the names of Consul's servers that the caller has stopped. All agents
    /// are immediately told that these servers are down.
    ///
    /// Consul and Tribune must not both accept writes. So a request that enables writes
    /// (`Mode::Serving`) is refused unless it lists each of Consul's servers that gossip still
    /// considers alive.
    #[serde(default)]
    pub stopped: Vec<String>,
}
