//! The requests of client agents on a server: they are those of clients of this server, as in
//! production. A write keeps the origin that the agent gave it.

use bytes::Bytes;
use tribune_agent_core::client_agent::{ConnectionId, SentRequest};
use tribune_replica::RequestId;
use tribune_replica::requests::{Consistency, Wait};
use tribune_state::codec::{decode_query, encode_query};
use tribune_state::stamp::Origin;
use tribune_state::{Caller, Index};

use super::requests::{self, ServerAnswer};
use crate::server::client::{Action, PendingRequest, Response};
use crate::server::invariants::RuleResult;
use crate::server::process;
use crate::server::world::World;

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

/// A request of a client agent.
#[derive(Clone, Debug)]
pub struct AgentRequest {
    pub call: Call,
    pub work: Work,
}

/// The work of a request.
#[derive(Clone, Debug)]
pub enum Work {
    Status,
    Cancel,
    /// The write of a client, as it was when the client sent it.
    Write(Box<PendingRequest>),
    Read(Action),
}

/// The first byte of each kind of request.
const WRITE: u8 = 0;
const CONSISTENT: u8 = 1;
const DEFAULT: u8 = 2;

impl Work {
    /// The bytes of a request. Identical waiting queries have the same.
    pub fn encode(request: RequestId, action: &Action, waits: bool) -> Bytes {
        let Action::Read { query, consistency, wait } = action else {
            return [&[WRITE][..], &request.0.to_be_bytes()].concat().into();
        };
        let kind = if *consistency == Consistency::Consistent { CONSISTENT } else { DEFAULT };
        let after = wait.filter(|_| waits).map_or(0, |wait| wait.index.0);
        [&[kind][..], &after.to_be_bytes(), &encode_query(query, &Caller::Anonymous)]
            .concat()
            .into()
    }

    /// The work of a request; none if its client has gone.
    pub fn decode(world: &World, request: &SentRequest) -> Option<Work> {
        let (kind, rest) = request.body.split_first()?;
        let (number, query) = rest.split_first_chunk()?;
        let number = u64::from_be_bytes(*number);
        if *kind == WRITE {
            return world.clients.op(RequestId(number)).cloned().map(Box::new).map(Work::Write);
        }
        let (query, _) = decode_query(query).ok()?;
        let is_consistent = *kind == CONSISTENT;
        let consistency =
            if is_consistent { Consistency::Consistent } else { Consistency::Default };
        let wait = (number > 0).then_some(Wait { index: Index(number), max: request.remaining });
        Some(Work::Read(Action::Read { query, consistency, wait }))
    }
}

/// A request of a client agent arrives.
///
/// # Errors
/// The first broken rule.
pub fn serve(world: &mut World, server: usize, request: AgentRequest) -> RuleResult {
    let AgentRequest { call, work } = request;
    let op = match work {
        Work::Status => {
            let leader = leader_of(world, server);
            requests::reply(world, call, leader, ServerAnswer::Status);
            return Ok(());
        }
        Work::Cancel => {
            end(world, |other| {
                let number = other.origin.sequence;
                (other.agent, other.epoch, other.connection, number)
                    == (call.agent, call.epoch, call.connection, call.origin.sequence)
            });
            return Ok(());
        }
        Work::Write(op) => op.passed_on(server, call),
        Work::Read(action) => PendingRequest::new(world, 0, server, action).passed_on(server, call),
    };
    let request = world.clients.add(op);
    process::requests::arrive(world, server, request)
}

/// A server has carried out a request of a client agent.
pub fn done(world: &mut World, op: &PendingRequest, call: Call, response: Response) {
    let answer = match (&op.action, response) {
        (Action::Read { wait: Some(wait), .. }, Response::Read(answer))
            if answer.index <= wait.index =>
        {
            ServerAnswer::Unchanged
        }
        (_, response) => ServerAnswer::Response(response),
    };
    let leader = leader_of(world, op.machine);
    requests::reply(world, call, leader, answer);
}

/// Ends the reads for which no agent waits any more. A write goes on.
pub fn end(world: &mut World, is_over: impl Fn(&Call) -> bool) {
    for (request, op) in world.clients.end_reads(is_over) {
        let server = &mut world.servers[op.machine];
        server.rules.wakeup.left(request.0);
        if let Some(process) = &mut server.process {
            process.reads.remove(&request);
        }
    }
}

fn leader_of(world: &World, server: usize) -> u64 {
    world.servers[server].process.as_ref().map_or(0, |process| process.access.role.get().leader)
}
