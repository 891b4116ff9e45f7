//! The RPC methods `Operator.ServerHealth` and `Operator.AutopilotState`, which report the health
//! of the servers. Both read the autopilot state from the HTTP API (the `wire` types), and convert
//! it into the structs of this file, which have the layout that Consul's agents expect.

use std::collections::BTreeMap;

use hyper::Method;
use serde::Serialize;
use tribune_api::operator as wire;
use tribune_api::time::GoTime;
use tribune_consul_wire::{Reply, RpcError};
use tribune_ordering::Order as _;

use crate::Context;
use crate::route::RouteRequest;

/// The numeric codes with which Consul reports that a gossip member is alive or has failed.
const SERF_ALIVE: u8 = 1;
const SERF_FAILED: u8 = 4;
/// The Raft protocol version that Consul's servers report.
const RAFT_VERSION: u8 = 3;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ClusterHealth {
    healthy: bool,
    failure_tolerance: u64,
    servers: Vec<ServerHealth>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerHealth {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    address: String,
    serf_status: u8,
    version: String,
    leader: bool,
    #[serde(rename = "LastContact")]
    last_contact_ns: i64,
    last_term: u64,
    last_index: u64,
    healthy: bool,
    voter: bool,
    stable_since: GoTime,
}

impl From<wire::ServerState> for ServerHealth {
    fn from(server: wire::ServerState) -> ServerHealth {
        ServerHealth {
            id: server.id,
            name: server.name,
            address: server.address,
            serf_status: if server.node_status == "alive" {
                SERF_ALIVE
            } else {
                SERF_FAILED
            },
            version: server.version,
            leader: server.status == "leader",
            last_contact_ns: server.last_contact.0,
            last_term: server.last_term,
            last_index: server.last_index,
            healthy: server.healthy,
            voter: server.status != "non-voter",
            stable_since: server.stable_since,
        }
    }
}

/// Answers `Operator.ServerHealth`, which takes no arguments.
pub(super) async fn of_servers(context: Context, (): ()) -> Result<Reply, RpcError> {
    let wire::AutopilotState {
        healthy,
        failure_tolerance,
        servers,
        ..
    } = state(&context).await?;
    let mut servers: Vec<_> = servers.into_values().map(ServerHealth::from).collect();
    servers.order_by(|one, other| one.name.cmp(&other.name));
    Reply::of(&ClusterHealth {
        healthy,
        failure_tolerance,
        servers,
    })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AutopilotState {
    healthy: bool,
    failure_tolerance: u64,
    /// The state of each server, by its node id.
    #[serde(serialize_with = "tribune_consul_wire::reply::as_map")]
    servers: Vec<(String, ServerState)>,
    leader: String,
    voters: Vec<String>,
    /// Only Consul Enterprise uses this field, so it is always nil.
    ext: (),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerState {
    server: ServerIdentity,
    state: String,
    stats: RaftProgress,
    health: Stability,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerIdentity {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    address: String,
    node_status: String,
    node_type: String,
    version: String,
    meta: BTreeMap<String, String>,
    raft_version: u8,
    is_leader: bool,
    /// Only Consul Enterprise uses this field, so it is always nil.
    ext: (),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RaftProgress {
    #[serde(rename = "LastContact")]
    last_contact_ns: i64,
    last_term: u64,
    last_index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Stability {
    healthy: bool,
    stable_since: GoTime,
}

impl From<wire::ServerState> for ServerState {
    fn from(server: wire::ServerState) -> ServerState {
        ServerState {
            server: ServerIdentity {
                id: server.id,
                name: server.name,
                address: server.address,
                node_status: server.node_status,
                node_type: server.node_type,
                version: server.version,
                meta: server.meta,
                raft_version: RAFT_VERSION,
                is_leader: server.status == "leader",
                ext: (),
            },
            state: server.status,
            stats: RaftProgress {
                last_contact_ns: server.last_contact.0,
                last_term: server.last_term,
                last_index: server.last_index,
            },
            health: Stability {
                healthy: server.healthy,
                stable_since: server.stable_since,
            },
        }
    }
}

/// Answers `Operator.AutopilotState`, which takes no arguments.
pub(super) async fn autopilot_state(context: Context, (): ()) -> Result<Reply, RpcError> {
    let wire::AutopilotState {
        healthy,
        failure_tolerance,
        servers,
        leader,
        voters,
        ..
    } = state(&context).await?;
    let servers = servers
        .into_iter()
        .map(|(id, server)| (id, server.into()))
        .collect();
    Reply::of(&AutopilotState {
        healthy,
        failure_tolerance,
        servers,
        leader,
        voters,
        ext: (),
    })
}

/// Reads the autopilot state. Unlike `autopilot/health`, this route also succeeds while a server is
/// unhealthy.
async fn state(context: &Context) -> Result<wire::AutopilotState, RpcError> {
    RouteRequest::new(context, Method::GET, "/v1/operator/autopilot/state")
        .send()
        .await
        .json()
}
