//! The machine of a client agent, and what its process holds in memory.

use std::time::Duration;

use tribune_agent_core::server_failover::{ConnectionId, ServerRequests, Ticket};
use tribune_replica::RequestId;
use tribune_replica::blocking_reads::local::LEADER_WAIT;
use tribune_replica::cluster_identity::OwnCluster;
use tribune_sorted::SortedMap;

use crate::server::machine::Host;

/// The machine of a client agent.
#[derive(Debug, Default)]
pub struct AgentMachine {
    pub host: Host,
    pub presence: Presence,
    /// True if its process was told to leave, and has not ended yet.
    pub is_leaving: bool,
    /// Its cluster, which it remembers.
    pub cluster: OwnCluster,
    pub process: Option<Box<AgentProcess>>,
}

/// Whether an agent is there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    /// Its process runs.
    Running,
    /// Its process was killed, or has never run.
    #[default]
    Gone,
    /// It has left the pool.
    Left,
}

/// A running process.
#[derive(Debug)]
pub struct AgentProcess {
    pub requests: ServerRequests<RequestId>,
    /// Identifies it in the origin of its writes.
    pub process: u64,
    pub connections: SortedMap<ConnectionId, Connection>,
    pub tickets: SortedMap<RequestId, Ticket>,
    /// The leader that the last answer named.
    pub leader: u64,
    /// The time of the next tick.
    pub tick_at: Option<Duration>,
}

impl AgentProcess {
    pub fn new(process: u64, seed: [u8; 32]) -> AgentProcess {
        let requests = ServerRequests::new(LEADER_WAIT, seed);
        AgentProcess {
            requests,
            process,
            connections: SortedMap::new(),
            tickets: SortedMap::new(),
            leader: 0,
            tick_at: None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub server: usize,
    /// The process of the server.
    pub epoch: u64,
    pub is_broken: bool,
}
