//! The requests of client agents on a server: they count as requests from its own clients, as in
//! production. A write keeps the origin that the agent gave it.

use tribune_replica::RequestId;
use tribune_state::stamp::Origin;

use super::message::{AgentRequest, ServerAnswer, Work};
use super::requests;
use crate::server::client;
use crate::server::client::request::{Action, Call, PendingRequest, Response};
use crate::server::world::World;

/// A request of a client agent arrives. Returns it if the server has to carry it out.
pub fn accept(world: &mut World, server: usize, request: AgentRequest) -> Option<RequestId> {
    let AgentRequest { call, work } = request;
    let op = match work {
        Work::Status => {
            let leader = leader_of(world, server);
            requests::reply(world, call, leader, ServerAnswer::Status);
            return None;
        }
        Work::Cancel => {
            end(world, |other| {
                let number = other.origin.sequence;
                (other.agent, other.epoch, other.connection, number)
                    == (
                        call.agent,
                        call.epoch,
                        call.connection,
                        call.origin.sequence,
                    )
            });
            return None;
        }
        Work::Write(op) => op.passed_on(server, call),
        Work::Read(action) => client::new_request(world, 0, server, action).passed_on(server, call),
    };
    Some(world.clients.add(op))
}

/// A server sends its status to all its client agents, although they have not asked.
pub fn report_status(world: &mut World, server: usize) {
    let leader = leader_of(world, server);
    let server_epoch = world.servers[server].host.epoch;
    let mut calls = Vec::new();
    for (agent, machine) in world.agents.iter().enumerate() {
        let Some(process) = &machine.process else {
            continue;
        };
        let origin = Origin {
            process: process.process,
            sequence: 0,
            answered: 0,
        };
        for (id, connection) in &process.connections {
            if (connection.server, connection.epoch) == (server, server_epoch) {
                calls.push(Call {
                    agent,
                    epoch: machine.host.epoch,
                    connection: *id,
                    origin,
                });
            }
        }
    }
    for call in calls {
        requests::reply(world, call, leader, ServerAnswer::Status);
    }
}

/// A server has carried out a request of a client agent.
pub fn done(world: &mut World, op: &PendingRequest, call: Call, response: Response) {
    let answer = match (&op.action, response) {
        (
            Action::Read {
                wait: Some(wait), ..
            },
            Response::Read(answer),
        ) if answer.index <= wait.index => ServerAnswer::Unchanged,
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
    world.servers[server]
        .process
        .as_ref()
        .map_or(0, |process| process.access.role.get().leader)
}
