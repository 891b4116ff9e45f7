//! The JSON types of the routes for operators of a cluster.
//! Invariant: fields stand in the order Consul prints them.

pub mod backup;
pub mod consul_agents;
pub mod copies;
pub mod datacenter;
pub mod feature;
pub mod keys;
pub mod mode;
pub mod mute;
pub mod trends;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::duration::GoDuration;
use crate::duration::json::as_text;
use crate::time::GoTime;
use crate::txn::QueryMeta;

/// The servers of the cluster: the answer of `operator/raft/configuration`.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftConfiguration {
    pub servers: Vec<RaftServer>,
    pub index: u64,
}

/// A server of the cluster.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RaftServer {
    /// The id of the server's node.
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub leader: bool,
    pub protocol_version: String,
    pub voter: bool,
    /// The last index in the server's Raft log.
    pub last_index: u64,
}

/// The health of the cluster: the answer of `operator/autopilot/health`.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterHealth {
    /// True if every server is healthy.
    pub healthy: bool,
    /// The number of servers that can fail before the cluster loses its quorum.
    pub failure_tolerance: u64,
    pub servers: Vec<ServerHealth>,
}

/// The health of a server.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServerHealth {
    /// The id of the server's node.
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub address: String,
    /// The server's status in the gossip pool: `alive` or `failed`.
    pub serf_status: String,
    pub version: String,
    pub leader: bool,
    /// The time since the leader last heard from this server.
    #[serde(serialize_with = "as_text")]
    pub last_contact: GoDuration,
    pub last_term: u64,
    /// The last index in the server's Raft log.
    pub last_index: u64,
    pub healthy: bool,
    pub voter: bool,
    /// When the server became healthy. Go's zero time if it is not healthy.
    pub stable_since: GoTime,
    /// The reason why the server is not healthy. Consul has no such field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// The settings of autopilot: the body of `operator/autopilot/configuration`.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/basic.txt; Consul 2.1
/// documentation, "Operator HTTP API", for the defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AutopilotConfiguration {
    pub cleanup_dead_servers: bool,
    #[serde(serialize_with = "as_text")]
    pub last_contact_threshold: GoDuration,
    pub max_trailing_logs: u64,
    pub min_quorum: u64,
    #[serde(serialize_with = "as_text")]
    pub server_stabilization_time: GoDuration,
    /// Redundancy zones, and the two upgrade settings below, are features of Consul Enterprise.
    pub redundancy_zone_tag: String,
    pub disable_upgrade_migration: bool,
    pub upgrade_version_tag: String,
    pub create_index: u64,
    pub modify_index: u64,
}

/// The default for how long the leader may hear nothing from a server before autopilot counts that
/// server as unhealthy: 200 milliseconds.
const LAST_CONTACT_THRESHOLD_DEFAULT: GoDuration = GoDuration(200_000_000);

impl Default for AutopilotConfiguration {
    fn default() -> Self {
        AutopilotConfiguration {
            cleanup_dead_servers: true,
            last_contact_threshold: LAST_CONTACT_THRESHOLD_DEFAULT,
            max_trailing_logs: 250,
            min_quorum: 0,
            server_stabilization_time: GoDuration::from_secs(10),
            redundancy_zone_tag: String::new(),
            disable_upgrade_migration: false,
            upgrade_version_tag: String::new(),
            create_index: 0,
            modify_index: 0,
        }
    }
}

/// The servers as autopilot sees them: the answer of `operator/autopilot/state`.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AutopilotState {
    /// True if every server is healthy.
    pub healthy: bool,
    /// The number of servers that can fail before the cluster loses its quorum.
    pub failure_tolerance: u64,
    /// Always equal to `failure_tolerance`, as in Consul's community edition.
    pub optimistic_failure_tolerance: u64,
    /// The servers, keyed by the ids of their nodes.
    pub servers: BTreeMap<String, ServerState>,
    /// The id of the leader's node.
    pub leader: String,
    pub voters: Vec<String>,
}

/// A server as autopilot sees it.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServerState {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub address: String,
    /// The server's status in the gossip pool: `alive` or `failed`.
    pub node_status: String,
    pub version: String,
    #[serde(serialize_with = "as_text")]
    pub last_contact: GoDuration,
    pub last_term: u64,
    pub last_index: u64,
    pub healthy: bool,
    pub stable_since: GoTime,
    pub read_replica: bool,
    /// The server's role in Raft: `leader`, `voter` or `non-voter`.
    pub status: String,
    /// The metadata of the server's node.
    pub meta: BTreeMap<String, String>,
    pub node_type: String,
    /// The reason why the server is not healthy. Consul has no such field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The disk problem that the server announces in its gossip tag. Consul has no such field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub disk: String,
}

/// The answer of `operator/raft/transfer-leader`.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/operator.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TransferLeader {
    /// True if another server is now the leader.
    pub success: bool,
}

/// The response of `operator/raft/election`, which explains how the current leader was elected.
/// Consul has no such route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Election {
    pub leader: String,
    /// The previous leader. Empty if the current leader has known no other since it started.
    pub previous: String,
    pub since: GoTime,
    /// Why the election was held:
    ///
    /// - `start`: the elected server had known no leader since it started.
    /// - `silence`: the previous leader was silent for an election timeout.
    /// - `requested`: an operator asked the previous leader to hand over its leadership.
    /// - `leaves`: the previous leader was stopping or leaving the cluster.
    /// - `stalled-disk`, `full-disk` or `unwritable-disk`: the previous leader had this problem.
    /// - `handed-over`: the previous leader handed over its leadership without giving a reason, as
    ///   older versions of Tribune do.
    pub cause: String,
}

/// The answer of `status/connection`: how an agent reaches the cluster. Consul has no such route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Connection {
    /// The address of the server that a client agent uses. Empty if the client agent has no server,
    /// or if the agent is a server itself.
    pub server: String,
    /// The address of the leader. Empty if there is none.
    pub leader: String,
}

/// The answer of `operator/usage`.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Usage {
    /// The catalog's usage, keyed by datacenter.
    pub usage: BTreeMap<String, CatalogUsage>,
    #[serde(flatten)]
    pub meta: QueryMeta,
}

/// Counts the services, instances and nodes in the catalog of one datacenter.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/paths.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogUsage {
    /// The number of distinct service names.
    pub services: usize,
    pub service_instances: usize,
    /// The number of instances of each kind that belongs to the service mesh.
    pub connect_service_instances: BTreeMap<String, usize>,
    /// The number of instances, not counting proxies, gateways and the servers' own service.
    pub billable_service_instances: usize,
    pub nodes: usize,
}
