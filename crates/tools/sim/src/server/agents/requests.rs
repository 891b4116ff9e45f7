//! The process of a client agent. It runs the production code that chooses servers, repeats
//! requests and shares waiting queries, and carries out its effects.
//!
//! A connection that loses a message is broken: nothing passes it any more, and only the silence of
//! the other side shows that.

use std::net::SocketAddr;
use std::time::Duration;

use tribune_agent_core::server_failover::{
    ConnectionId, Failure, RequestKind, SentRequest, ServerEffect, ServerRequests,
};
use tribune_replica::RequestId;
use tribune_replica::blocking_reads::wait_time;
use tribune_replica::cluster_identity::OwnCluster;
use tribune_state::stamp::Origin;

use super::message::{AgentRequest, ServerAnswer, Work};
use super::state::Connection;
use crate::server::client::request::{Action, Call, Response};
use crate::server::event::{AgentEvent, Event, ServerEvent};
use crate::server::faults::End;
use crate::server::invariants::lock::LockContext;
use crate::server::invariants::{RuleResult, hold};
use crate::server::process::answers;
use crate::server::world::World;
use crate::server::{addresses, client};

/// A server must accept a connection in this time, as in production.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);

/// Handles an event of the process with this epoch, unless it has ended.
///
/// # Errors
/// The first broken rule.
pub fn happen(world: &mut World, agent: usize, epoch: u64, event: AgentEvent) -> RuleResult {
    let now = world.now();
    let host = &world.agents[agent].host;
    if epoch != host.epoch {
        return Ok(());
    }
    if let Some(until) = host.paused_until(now) {
        world.queue.at(
            until,
            Event::Agent {
                agent,
                epoch,
                event,
            },
        );
        return Ok(());
    }
    match event {
        AgentEvent::Tick => {
            let now = world.now();
            let Some(process) = &mut world.agents[agent].process else {
                return Ok(());
            };
            if process.tick_at.is_some_and(|at| at > now) {
                return Ok(());
            }
            process.tick_at = None;
            step(world, agent, ServerRequests::tick)
        }
        AgentEvent::Arrive(request) => begin(world, agent, request),
        AgentEvent::WaitOver(request) => {
            let Some(process) = &mut world.agents[agent].process else {
                return Ok(());
            };
            let Some(ticket) = process.tickets.remove(&request) else {
                return Ok(());
            };
            step(world, agent, |requests, _| requests.leave(ticket))?;
            // The client gets the current answer.
            send(world, agent, request, false)
        }
        AgentEvent::Connected(id) => {
            step(world, agent, |requests, now| requests.connected(now, id))
        }
        AgentEvent::Closed(id) => {
            step(world, agent, |requests, now| requests.closed(now, id))?;
            close(world, agent, id);
            Ok(())
        }
        AgentEvent::Answered {
            connection,
            number,
            leader,
            answer,
        } => answered(world, agent, connection, (number, leader), answer),
    }
}

/// Gives the agent the servers of its cluster.
///
/// # Errors
/// The first broken rule.
pub fn set_servers(world: &mut World, agent: usize) -> RuleResult {
    let OwnCluster {
        servers,
        foreign_addresses,
        ..
    } = world.agents[agent].cluster.clone();
    step(world, agent, |requests, now| {
        requests.set_servers(now, servers, &foreign_addresses)
    })
}

/// A client sends a request.
fn begin(world: &mut World, agent: usize, request: RequestId) -> RuleResult {
    let Some(op) = world.clients.op(request) else {
        return Ok(());
    };
    let wait = match &op.action {
        Action::Write(command) => {
            let context = LockContext {
                sent: op.running.clone(),
                held: Vec::new(),
            };
            world.oracle.writes.send(command, context);
            None
        }
        Action::Read { wait, .. } => wait.filter(|wait| wait.index.0 > 0),
        Action::Renew(_) => None,
    };
    send(world, agent, request, wait.is_some())?;
    if let Some(wait) = wait {
        let wait = wait_time(wait.max, world.rng.gossip.any());
        let delay = world.agents[agent].host.until(wait);
        after(world, agent, delay, AgentEvent::WaitOver(request));
    }
    Ok(())
}

/// Passes the request of a client to the core.
fn send(world: &mut World, agent: usize, request: RequestId, waits: bool) -> RuleResult {
    let Some(op) = world.clients.op(request) else {
        return Ok(());
    };
    let kind = match &op.action {
        Action::Write(_) => RequestKind::Write,
        _ if waits => RequestKind::Wait,
        _ => RequestKind::Read,
    };
    let body = Work::encode(request, &op.action, waits);
    let mut ticket = None;
    step(world, agent, |requests, now| {
        ticket = Some(requests.begin(now, kind, body, request))
    })?;
    // It may have failed at once.
    if let (Some(process), Some(ticket)) = (&mut world.agents[agent].process, ticket)
        && world.clients.op(request).is_some()
    {
        process.tickets.insert(request, ticket);
    }
    Ok(())
}

/// Calls the core and carries out the effects.
fn step(
    world: &mut World,
    agent: usize,
    change: impl FnOnce(&mut ServerRequests<RequestId>, Duration),
) -> RuleResult {
    let clock = world.agents[agent].host.clock(world.now());
    let Some(process) = &mut world.agents[agent].process else {
        return Ok(());
    };
    change(&mut process.requests, clock);
    for effect in process.requests.take_effects() {
        carry_out(world, agent, effect)?;
    }
    schedule(world, agent, clock);
    Ok(())
}

/// Schedules the next tick, unless an earlier one is already scheduled.
fn schedule(world: &mut World, agent: usize, clock: Duration) {
    let now = world.now();
    let host = &mut world.agents[agent];
    let Some(process) = &mut host.process else {
        return;
    };
    let Some(deadline) = process.requests.next_deadline() else {
        return;
    };
    let delay = host.host.until(deadline.saturating_sub(clock));
    if process.tick_at.is_none_or(|at| at > now + delay) {
        process.tick_at = Some(now + delay);
        after(world, agent, delay, AgentEvent::Tick);
    }
}

fn after(world: &mut World, agent: usize, delay: Duration, event: AgentEvent) {
    let epoch = world.agents[agent].host.epoch;
    world.queue.after(
        delay,
        Event::Agent {
            agent,
            epoch,
            event,
        },
    );
}

fn carry_out(world: &mut World, agent: usize, effect: ServerEffect<RequestId>) -> RuleResult {
    match effect {
        ServerEffect::Connect(id, address) => connect(world, agent, id, address),
        ServerEffect::Close(id) => close(world, agent, id),
        ServerEffect::Send(id, request) => {
            let work = Work::decode(&world.clients, &request);
            call(world, agent, id, &request, work);
        }
        ServerEffect::AskStatus(id, number) => call_alone(world, agent, id, number, Work::Status),
        ServerEffect::Cancel(id, number) => call_alone(world, agent, id, number, Work::Cancel),
        ServerEffect::Fail(request, Failure::Unreachable) => {
            deliver(world, agent, request, Response::Refused)?;
        }
        ServerEffect::Fail(request, Failure::Lost) => {
            deliver(world, agent, request, Response::Unknown)?;
        }
    }
    Ok(())
}

fn connect(world: &mut World, agent: usize, id: ConnectionId, address: SocketAddr) {
    let now = world.now();
    let machine = world.servers.len() + agent;
    let server = addresses::machine_at(world, address).filter(|found| *found < world.servers.len());
    let reached = server.filter(|server| {
        let host = &world.servers[*server].host;
        world.network.connects(machine, *server) && host.paused_until(now).is_none()
    });
    let Some(server) = reached else {
        return after(world, agent, CONNECT_TIME_MAX, AgentEvent::Closed(id));
    };
    let delay = world.network.stream_delay() + world.network.stream_delay();
    if world.servers[server].process.is_none() {
        return after(world, agent, delay, AgentEvent::Closed(id));
    }
    let epoch = world.servers[server].host.epoch;
    if let Some(process) = &mut world.agents[agent].process {
        process.connections.insert(
            id,
            Connection {
                server,
                epoch,
                is_broken: false,
            },
        );
    }
    after(world, agent, delay, AgentEvent::Connected(id));
}

fn close(world: &mut World, agent: usize, id: ConnectionId) {
    if let Some(process) = &mut world.agents[agent].process {
        process.connections.remove(&id);
    }
    let epoch = world.agents[agent].host.epoch;
    super::serving::end(world, |call| {
        (call.agent, call.epoch, call.connection) == (agent, epoch, id)
    });
}

/// The processes of client agents learn that a server has ended, unless its machine is off.
pub fn server_gone(world: &mut World, server: usize, end: End) {
    for agent in 0..world.agents.len() {
        let Some(process) = &world.agents[agent].process else {
            continue;
        };
        let lost = process
            .connections
            .iter()
            .filter(|(_, connection)| connection.server == server);
        let lost: Vec<ConnectionId> = lost.map(|(id, _)| *id).collect();
        if end != End::PowerLoss && world.network.connects(world.servers.len() + agent, server) {
            for id in lost {
                let delay = world.network.stream_delay();
                after(world, agent, delay, AgentEvent::Closed(id));
            }
        }
    }
}

fn call_alone(world: &mut World, agent: usize, id: ConnectionId, number: u64, work: Work) {
    let request = SentRequest {
        number,
        answered: 0,
        remaining: Duration::ZERO,
        body: Default::default(),
    };
    call(world, agent, id, &request, Some(work));
}

/// Sends a request to a server.
fn call(
    world: &mut World,
    agent: usize,
    connection: ConnectionId,
    request: &SentRequest,
    work: Option<Work>,
) {
    let Some(Connection { server, epoch, .. }) = passes(world, agent, connection) else {
        return;
    };
    let (own_epoch, Some(process)) = (world.agents[agent].host.epoch, &world.agents[agent].process)
    else {
        return;
    };
    let SentRequest {
        number, answered, ..
    } = *request;
    let origin = Origin {
        process: process.process,
        sequence: number,
        answered,
    };
    let call = Call {
        agent,
        epoch: own_epoch,
        connection,
        origin,
    };
    if let Some(work) = work {
        let delay = world.network.stream_delay();
        let event = ServerEvent::OfAgent(Box::new(AgentRequest { call, work }));
        world.queue.after(
            delay,
            Event::Server {
                server,
                epoch,
                event,
            },
        );
    }
}

/// The connection, if a message passes it now.
fn passes(world: &mut World, agent: usize, id: ConnectionId) -> Option<Connection> {
    let machine = world.servers.len() + agent;
    let connection = world.agents[agent]
        .process
        .as_mut()?
        .connections
        .get_mut(&id)?;
    connection.is_broken |= !world.network.connects(machine, connection.server);
    (!connection.is_broken).then_some(*connection)
}

/// A server answers a request.
pub fn reply(world: &mut World, call: Call, leader: u64, answer: ServerAnswer) {
    let Call {
        agent,
        epoch,
        connection,
        origin,
    } = call;
    if world.agents[agent].host.epoch == epoch && passes(world, agent, connection).is_some() {
        let delay = world.network.stream_delay();
        let number = origin.sequence;
        let event = AgentEvent::Answered {
            connection,
            number,
            leader,
            answer,
        };
        world.queue.after(
            delay,
            Event::Agent {
                agent,
                epoch,
                event,
            },
        );
    }
}

/// An answer arrives.
fn answered(
    world: &mut World,
    agent: usize,
    connection: ConnectionId,
    (number, leader): (u64, u64),
    answer: ServerAnswer,
) -> RuleResult {
    let Some(process) = &mut world.agents[agent].process else {
        return Ok(());
    };
    if !process.connections.contains_key(&connection) {
        return Ok(());
    }
    let is_new_leader = std::mem::replace(&mut process.leader, leader) != leader;
    let mut found = None;
    step(world, agent, |requests, now| {
        requests.received(now, connection);
        if is_new_leader {
            requests.refresh_status(now);
        }
        match answer {
            ServerAnswer::Status => requests.answered_status(now, number, leader != 0),
            ServerAnswer::Unchanged => requests.unchanged(now, connection, number),
            ServerAnswer::Response(response) => {
                let answered = match response {
                    Response::Refused | Response::Unknown => requests.refused(connection, number),
                    _ => requests.answered(connection, number),
                };
                found = answered.map(|answered| (answered, response));
            }
        }
    })?;
    let Some((found, response)) = found else {
        return Ok(());
    };
    for caller in found.callers {
        // Another server may have carried it out too, so an error says nothing.
        let is_unknown = found.is_uncertain && matches!(response, Response::Refused);
        let response = if is_unknown {
            Response::Unknown
        } else {
            response.clone()
        };
        deliver(world, agent, caller, response)?;
    }
    Ok(())
}

/// A client gets its response.
fn deliver(world: &mut World, agent: usize, request: RequestId, response: Response) -> RuleResult {
    if let Some(process) = &mut world.agents[agent].process {
        process.tickets.remove(&request);
    }
    let Some(op) = world.clients.op(request) else {
        return Ok(());
    };
    match (&op.action, &response) {
        (Action::Write(command), Response::Refused) => world.oracle.writes.refuse(command)?,
        (Action::Write(_), Response::Wrote(outcome)) => {
            answers::record_outcome(world, request, outcome)?
        }
        (
            Action::Read {
                wait: Some(wait),
                query,
                ..
            },
            Response::Read(answer),
        ) => {
            let is_right = !op.must_pass_index || answer.index >= wait.index;
            hold("an index never goes back", is_right, || {
                format!(
                    "{query:?} was asked past {} and answered at {}",
                    wait.index.0, answer.index.0
                )
            })?;
        }
        _ => {}
    }
    world.stats.count("responses through agents", 1);
    client::receive(world, request, response);
    Ok(())
}
