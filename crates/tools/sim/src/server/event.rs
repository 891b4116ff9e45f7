//! The events that wait in the queue of a world.

use std::net::SocketAddr;

use bytes::Bytes;
use tribune_agent_core::server_failover::ConnectionId;
use tribune_gossip::{ContactError, ExchangeId};
use tribune_replica::RequestId;

use crate::server::agents::message::{AgentRequest, ServerAnswer};
use crate::server::faults::{Fault, LastingFault};
use crate::server::setup::Machine;

/// An event.
#[derive(Clone, Debug)]
pub enum Event {
    /// An event of a server's process with this epoch. It is ignored after that process has ended.
    Server {
        server: usize,
        epoch: u64,
        event: ServerEvent,
    },
    /// A machine starts its server.
    Start(usize),
    /// A message between servers arrives.
    Deliver {
        from: usize,
        to: usize,
        bytes: Bytes,
    },
    /// An event in the gossip pool, of the process with this epoch, or of any that runs then.
    Gossip {
        machine: Machine,
        epoch: Option<u64>,
        event: GossipEvent,
    },
    /// An event of a client agent's process with this epoch.
    Agent {
        agent: usize,
        epoch: u64,
        event: AgentEvent,
    },
    /// A client agent starts, unless all faults are over.
    StartAgent(usize),
    /// The next fault of a client agent.
    AgentFault,
    /// The next step of a client.
    Client(usize),
    /// A client has stopped waiting for an answer.
    GiveUp(RequestId),
    /// The next fault.
    NextFault,
    /// The end of a lasting fault of a server.
    Heal(usize, LastingFault),
    /// A fault that waited for a snapshot or a batch of a server.
    InjectFault(usize, Fault),
    /// The end of the network fault with this number.
    HealNetwork(u64),
    /// A server is separated from the others, or connected again.
    Flap {
        fault: u64,
        server: usize,
        left: u64,
    },
}

/// An event in the process of a server.
#[derive(Clone, Debug)]
pub enum ServerEvent {
    /// A request arrives.
    Arrive(RequestId),
    /// A request of a client agent arrives.
    OfAgent(Box<AgentRequest>),
    /// The next step of the replica.
    Step,
    /// The server tries to connect to another one.
    Dial,
    /// The disk's thread has completed a job.
    DiskDone,
    /// The disk's thread has timed out after that round.
    DiskTimeout(u64),
    /// The next segment of the log is prefilled.
    Prefilled,
    /// The snapshot's thread has sent a message.
    Snapshot,
    /// The snapshot's thread may make its next disk call.
    SnapshotCall,
    /// The next part of another server's snapshot arrives.
    SnapshotPart,
    /// The notifier announces the published changes.
    Announce,
    /// A blocking query begins to wait.
    Park(RequestId),
    /// The time to wait for a role is over.
    RoleTimeout(RequestId),
    /// The time of a blocking query is over.
    WaitTimeout(RequestId),
}

/// An event in the process of a client agent.
#[derive(Clone, Debug)]
pub enum AgentEvent {
    /// A deadline may have passed.
    Tick,
    /// A client sends a request.
    Arrive(RequestId),
    /// The time of a client's waiting query is over.
    WaitOver(RequestId),
    /// A connection is open.
    Connected(ConnectionId),
    /// A connection has ended, or could not be opened.
    Closed(ConnectionId),
    /// A server has answered the request with this number. It names the leader that it knows.
    Answered {
        connection: ConnectionId,
        number: u64,
        leader: u64,
        answer: ServerAnswer,
    },
}

/// An event of a process in the pool.
#[derive(Clone, Debug)]
pub enum GossipEvent {
    /// A deadline may have passed.
    Tick,
    /// A packet arrives.
    Packet { from: SocketAddr, bytes: Vec<u8> },
    /// A request by TCP arrives, from a process with this epoch.
    Request {
        from: Machine,
        epoch: u64,
        id: ExchangeId,
        bytes: Vec<u8>,
    },
    /// A request has its answer or has failed.
    Reply(ExchangeId, Result<Vec<u8>, ContactError>),
    /// The process joins this server.
    Join(Machine),
    /// The process leaves the pool.
    Leave,
    /// The members have changed.
    Update,
}
