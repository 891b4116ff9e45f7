//! The requests of clients, and the responses to them.

use std::sync::Arc;
use std::time::Duration;

use tribune_agent_core::server_failover::ConnectionId;
use tribune_replica::blocking_reads::{Consistency, Wait};
use tribune_state::stamp::Origin;
use tribune_state::{Answer, Command, Index, Outcome, Query, SessionId};

use crate::server::invariants::lock::RunningTime;
use crate::server::setup::Machine;

/// A request to a server.
#[derive(Clone, Debug)]
pub enum Action {
    Write(Command),
    Read {
        query: Query,
        consistency: Consistency,
        wait: Option<Wait>,
    },
    Renew(SessionId),
}

impl Action {
    /// True for a read that may return old data.
    pub fn is_stale(&self) -> bool {
        matches!(
            self,
            Action::Read {
                consistency: Consistency::Stale,
                ..
            }
        )
    }
}

/// A pending request.
#[derive(Clone, Debug)]
pub struct PendingRequest {
    pub who: usize,
    /// The server or the client agent that has it.
    pub machine: Machine,
    /// Set for the work of a server for a client agent.
    pub call: Option<Call>,
    pub action: Action,
    /// When the client sent it.
    pub sent: Duration,
    /// The highest log index that any client knew when the request was sent.
    pub floor_at: u64,
    /// The newest version of its key that any client knew.
    pub floor_version: Index,
    /// The last committed entry when the request was sent.
    pub committed_at: u64,
    /// The last entry in the oldest state of any server at that time.
    pub oldest_at: u64,
    /// The running time of each server at that time.
    pub running: Arc<[RunningTime]>,
    /// True if the index of the answer must not be below that of the blocking query: the client
    /// has it from a read that was not stale, and this one is not either.
    pub must_pass_index: bool,
    pub given_up: bool,
}

impl PendingRequest {
    /// The same as the work of a server for a client agent.
    pub fn passed_on(self, server: usize, call: Call) -> PendingRequest {
        PendingRequest {
            machine: server,
            call: Some(call),
            given_up: false,
            ..self
        }
    }
}

/// The response to a request.
#[derive(Clone, Debug)]
pub enum Response {
    Wrote(Outcome),
    Read(Answer),
    /// True if the session exists.
    Renewed(bool),
    /// The request had no effect.
    Refused,
    /// The request may have had an effect.
    Unknown,
}

/// Identifies a request of a client agent on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    pub agent: usize,
    /// The process of the agent.
    pub epoch: u64,
    pub connection: ConnectionId,
    /// Its sequence is the number of the request.
    pub origin: Origin,
}
