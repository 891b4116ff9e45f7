//! What a move keeps in its directory, so that it can continue after it was killed.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::decision::{Progress, Stage};
use crate::servers::Servers;

pub(super) const JOURNAL: &str = "run.journal";
pub(super) const SNAPSHOT: &str = "consul.snap";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Journal {
    /// A migration begins by putting Tribune into a mode that refuses writes. This is the index at
    /// which Tribune entered that mode. If Tribune later reports a different index, its mode has
    /// changed since, and it may have accepted writes.
    pub mode_index: u64,
    pub stage: Stage,
    pub servers: Servers,
    /// The client agents that were alive before the first server was stopped. The list is cleared
    /// once all of them have reached the new servers.
    #[serde(default)]
    pub agents: Vec<String>,
    /// The data directory of Consul's leader, which `migrate back` needs.
    pub data_dir: String,
    /// The gossip addresses of Consul's servers, which `migrate back` needs.
    pub gossip_addresses: Vec<SocketAddr>,
    /// When Consul was last seen to have a quorum.
    pub quorum_ms: u64,
    /// When the stop of Consul's servers was last announced to the agents.
    pub stopped_ms: Option<u64>,
    pub progress: Progress,
}
