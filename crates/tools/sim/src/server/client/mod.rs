//! The clients: their requests, responses and beliefs. A client has at most one pending request,
//! and learns only what a real client would.

mod choose;
mod memory;
mod operator;
pub mod request;
pub mod state;

use std::sync::Arc;
use std::time::Duration;

use tribune_replica::RequestId;
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_state::backup::BackupCommand;
use tribune_state::kv::{KvBody, KvCommand, KvQuery, KvRow};
use tribune_state::session::SessionCommand;
use tribune_state::txn::{KvOp, TxnOp};
use tribune_state::{Body, Command, Index, Permissions, Query, SessionId};

use self::request::{Action, PendingRequest, Response};
use crate::server::agents::serving;
use crate::server::event::{AgentEvent, Event, ServerEvent};
use crate::server::machine::Server;
use crate::server::setup::Machine;
use crate::server::world::World;

/// The names under which failed operations are counted.
const REFUSED: &str = "refused";
const UNKNOWN: &str = "unknown outcomes";

/// The maximum time that a client waits for a response.
const PATIENCE: Duration = Duration::from_secs(60);

/// The maximum network latency of a request.
const WAY_MAX: Duration = Duration::from_micros(400);

/// How long a client waits before it retries while no server runs.
const AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The requests that have no answer yet.
pub fn pending(world: &World) -> impl Iterator<Item = &PendingRequest> {
    world.clients.ops.values()
}

/// The blocking queries of clients that a change of a row has ended, as the leader knows.
pub fn due_waits(world: &World) -> Vec<RequestId> {
    let leader = world
        .leader()
        .and_then(|leader| world.servers[leader].process.as_ref());
    let Some(view) = leader.map(|process| process.access.view()) else {
        return Vec::new();
    };
    let is_due = |op: &PendingRequest| match &op.action {
        Action::Read {
            query,
            wait: Some(wait),
            ..
        } if op.call.is_none() => {
            let body = view.answer(query, &Permissions::All).body;
            let is_new = |row: &Arc<KvRow>| row.modify_index > wait.index;
            matches!(&body, Body::Kv(KvBody::Rows(rows)) if rows.iter().any(is_new))
        }
        _ => false,
    };
    let due = world.clients.ops.iter().filter(|(_, op)| is_due(op));
    due.map(|(request, _)| *request).collect()
}

/// Starts all clients.
pub fn begin(world: &mut World) {
    for who in 0..world.clients.list.len() {
        let delay = world.rng.clients.between(Duration::ZERO, AGAIN.1);
        world.queue.after(delay, Event::Client(who));
    }
}

/// Stops all clients. They also stop renewing their sessions.
pub fn retire(world: &mut World) {
    world.clients.retired = true;
}

/// Sends the next request of a client, unless it still waits.
pub fn step(world: &mut World, who: usize) {
    if world.clients.retired {
        return;
    }
    let now = world.now();
    let Some(memory) = world.clients.list.get_mut(who) else {
        return;
    };
    if memory.waits() {
        return;
    }
    let number = world.clients.next + 1;
    let action = choose::action(memory, number, now, &mut world.rng.clients);
    let is_operator = who == 0 && world.setup.has_restores;
    let operator = &mut world.clients.operator;
    let rng = &mut world.rng.clients;
    let is_in_standby = world.oracle.model().is_in_standby;
    let has_faults = now < world.setup.duration;
    let of_operator = || {
        operator::change_of_mode(is_in_standby, has_faults, rng)
            .or_else(|| operator::action(operator, &world.servers, number, rng))
    };
    let action = is_operator.then(of_operator).flatten().unwrap_or(action);
    // Clients may ask any server.
    let servers = world.servers.len();
    let server = if servers == 1 {
        0
    } else {
        world.rng.clients.place(servers)
    };
    let mut machine = server;
    if !world.agents.is_empty() && may_use_agent(&action) && world.rng.clients.chance(500) {
        machine = servers + world.rng.clients.place(world.agents.len());
    }
    let runs = match machine.checked_sub(servers) {
        None => world.servers[machine].process.is_some(),
        Some(agent) => world.agents[agent].process.is_some(),
    };
    if !runs {
        world.stats.count(REFUSED, 1);
        let delay = world.rng.clients.between(AGAIN.0, AGAIN.1);
        world.queue.after(delay, Event::Client(who));
        return;
    }
    let Some(memory) = world.clients.list.get_mut(who) else {
        return;
    };
    memory.sends(&action);
    let knows_index = !memory.index_is_stale;
    world.clients.next = number;
    let request = RequestId(number);
    before_sending(world, &action);
    let watches = matches!(&action, Action::Read { wait: Some(_), .. });
    let must_pass_index = knows_index && !action.is_stale();
    let op = PendingRequest {
        must_pass_index,
        ..new_request(world, who, machine, action)
    };
    world.note(
        "request",
        number,
        format_args!("{who} to {machine}: {:?}", op.action),
    );
    world.clients.ops.insert(request, op);
    let way = world.rng.latency.between(Duration::ZERO, WAY_MAX);
    match machine.checked_sub(servers) {
        None => world.server_after(machine, way, ServerEvent::Arrive(request)),
        Some(agent) => {
            let epoch = world.agents[agent].host.epoch;
            let event = AgentEvent::Arrive(request);
            world.queue.after(
                way,
                Event::Agent {
                    agent,
                    epoch,
                    event,
                },
            );
        }
    }
    if !watches {
        world.queue.after(PATIENCE, Event::GiveUp(request));
    }
}

/// True for the requests that clients also send to client agents: writes with a number, which show
/// how often each one is applied, and reads that are not stale.
fn may_use_agent(action: &Action) -> bool {
    match action {
        Action::Write(Command::Kv(KvCommand::Set(_) | KvCommand::Cas(..))) => true,
        Action::Write(_) | Action::Renew(_) => false,
        Action::Read { .. } => !action.is_stale(),
    }
}

/// Updates the rules before a request that releases a lock or ends a session: from then on the
/// client no longer believes to hold the lock.
fn before_sending(world: &mut World, action: &Action) {
    let mut unlock = |key: &tribune_state::Key, session: &str| {
        if let Ok(id) = uuid::Uuid::try_parse(session) {
            world.rules.lock.gives_back(key, SessionId(id));
        }
    };
    match action {
        Action::Write(Command::Kv(KvCommand::Unlock(set, session))) => unlock(&set.key, session),
        Action::Write(Command::Session(SessionCommand::Destroy(id))) => world.rules.lock.ends(*id),
        Action::Write(Command::Txn(txn)) => {
            for op in &txn.ops {
                if let TxnOp::Kv(KvOp::Write(KvCommand::Unlock(set, session))) = op {
                    unlock(&set.key, session);
                }
            }
        }
        _ => {}
    }
}

/// A client stops waiting for a response. The request remains pending.
pub fn give_up(world: &mut World, request: RequestId) {
    let Some(op) = world.clients.ops.get_mut(&request) else {
        return;
    };
    op.given_up = true;
    let who = op.who;
    world.stats.count(UNKNOWN, 1);
    if let Some(memory) = world.clients.list.get_mut(who) {
        memory.done();
    }
    think(world, who);
}

/// Closes all connections to a server or a client agent that has died.
pub fn machine_gone(world: &mut World, machine: Machine) {
    let lost: Vec<_> = world
        .clients
        .ops
        .extract_if(.., |_, op| op.machine == machine)
        .collect();
    for (_, op) in lost {
        if op.given_up || op.call.is_some() {
            continue;
        }
        world.stats.count(UNKNOWN, 1);
        if let Some(memory) = world.clients.list.get_mut(op.who) {
            memory.done();
        }
        let delay = world.rng.clients.between(Duration::ZERO, AGAIN.1);
        world.queue.after(delay, Event::Client(op.who));
    }
}

/// Delivers a response to its client.
pub fn receive(world: &mut World, request: RequestId, response: Response) {
    let Some(op) = world.clients.ops.remove(&request) else {
        return;
    };
    world.note("learn", request.0, format_args!("{response:?}"));
    if let Some(call) = op.call {
        return serving::done(world, &op, call, response);
    }
    world.clients.operator.receive(&op.action, &response);
    world
        .rules
        .answered
        .receive(world.queue.now(), &op, &response);
    match &response {
        Response::Refused => world.stats.count(REFUSED, 1),
        Response::Unknown => world.stats.count(UNKNOWN, 1),
        _ => count(world, &op),
    }
    let now = world.queue.now();
    let Some(memory) = world.clients.list.get_mut(op.who) else {
        return;
    };
    if let Some((id, sent, ttl)) = memory.update(&op, &response, now, &mut world.rng.clients) {
        world.rules.lock.sure(id, sent, ttl);
    }
    if !op.given_up {
        if let Some(memory) = world.clients.list.get_mut(op.who) {
            memory.done();
        }
        think(world, op.who);
    }
}

/// Schedules the next request of a client.
fn think(world: &mut World, who: usize) {
    let Some(memory) = world.clients.list.get(who) else {
        return;
    };
    let mean = memory.think(world.setup.think);
    let delay = world.rng.clients.around(mean);
    world.queue.after(delay, Event::Client(who));
}

fn count(world: &mut World, op: &PendingRequest) {
    let (what, contended) = match &op.action {
        Action::Read { wait: Some(_), .. } => ("read: blocking query", false),
        Action::Read {
            query: Query::Kv(KvQuery::Get(_)),
            ..
        } => ("read: get", false),
        Action::Read { .. } => ("read: list", false),
        Action::Renew(_) => ("session renew", false),
        Action::Write(Command::Session(SessionCommand::Create(_))) => ("session create", false),
        Action::Write(Command::Session(_)) => ("session destroy", false),
        Action::Write(Command::Txn(_)) => ("transaction", true),
        Action::Write(Command::Kv(command)) => match command {
            KvCommand::Set(_) => ("set", false),
            KvCommand::Cas(..) => ("cas", true),
            KvCommand::Lock(..) => ("lock", true),
            KvCommand::Unlock(..) => ("unlock", true),
            KvCommand::Delete(_) => ("delete", false),
            KvCommand::DeleteCas(..) => ("delete-cas", true),
            KvCommand::DeleteTree(_) => ("delete-tree", false),
        },
        Action::Write(Command::Backup(BackupCommand::Finish { .. })) => ("restore", false),
        Action::Write(Command::System(_)) => ("change of mode", false),
        Action::Write(_) => ("other write", false),
    };
    world.stats.done(what);
    world
        .stats
        .count("of them compare or lock", u64::from(contended));
}

/// A request that is sent now.
pub fn new_request(world: &World, who: usize, machine: Machine, action: Action) -> PendingRequest {
    let floor_version = match &action {
        Action::Read {
            query: Query::Kv(KvQuery::Get(key)),
            ..
        } if !world.setup.has_restores => world.rules.history.newest(key),
        _ => Index(0),
    };
    let running = world
        .servers
        .iter()
        .filter(|server| server.process.is_some());
    PendingRequest {
        who,
        machine,
        call: None,
        must_pass_index: false,
        action,
        sent: world.now(),
        floor_at: world.rules.acknowledged.promised(),
        floor_version,
        committed_at: world.oracle.model().at,
        oldest_at: running.map(Server::published_at).min().unwrap_or(0),
        running: world.running_times(),
        given_up: false,
    }
}
