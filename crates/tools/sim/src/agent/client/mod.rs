//! The clients of the agent: they register and deregister services, and report the status of TTL
//! checks. A client has at most one pending request, and learns only what a real client would.

mod choose;
pub mod state;

use std::time::Duration;

use tribune_agent_core::{RequestError, RequestId};

use self::state::PendingRequest;
use super::desired::Desired;
use super::invariants::{RuleResult, hold, journal, read_your_writes};
use super::model::{Expected, Item};
use super::world::{AgentEvent, Event, World};

/// The maximum time that a client waits for an answer.
const PATIENCE: Duration = Duration::from_secs(60);

/// The maximum latency of a request.
const WAY_MAX: Duration = Duration::from_micros(400);

/// How long a client waits before it retries while no agent runs, or during a calm.
const AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Starts all clients.
pub fn begin(world: &mut World) {
    for who in 0..world.setup.clients {
        let delay = world.rng.clients.between(Duration::ZERO, AGAIN.1);
        world.queue.after(delay, Event::Client(who));
    }
}

/// Sends the next request of a client, unless it still waits.
pub fn step(world: &mut World, who: usize) {
    if world.clients.waits.get(who).copied().unwrap_or(true) {
        return;
    }
    if world.agent.is_none() || !world.host.faults_enabled {
        let delay = world.rng.clients.between(AGAIN.0, AGAIN.1);
        world.queue.after(delay, Event::Client(who));
        return;
    }
    let desired = choose::desired(&mut world.clients, &world.model, &mut world.rng.clients);
    if let Some(waits) = world.clients.waits.get_mut(who) {
        *waits = true;
    }
    let request = send(world, Some(who), desired);
    world.queue.after(PATIENCE, Event::GiveUp(request));
}

/// Sends the services in the configuration files, at each start.
pub fn declare(world: &mut World) {
    let declared = world.clients.declared.clone();
    send(world, None, Desired::Declare(declared));
}

fn send(world: &mut World, who: Option<usize>, desired: Desired) -> RequestId {
    world.clients.next += 1;
    let request = RequestId(world.clients.next);
    world.note("ask", request.0, format_args!("{who:?}: {desired:?}"));
    let op = PendingRequest {
        who,
        desired,
        arrived: None,
        tried: false,
        save_failed: false,
        given_up: false,
    };
    world.clients.ops.insert(request, op);
    let way = world.rng.latency.between(Duration::ZERO, WAY_MAX);
    let epoch = world.host.epoch;
    world
        .queue
        .after(way, Event::Agent(epoch, AgentEvent::Request(request)));
    request
}

/// The content of a request.
pub fn request_of(world: &World, request: RequestId) -> Option<tribune_agent_core::Request> {
    world
        .clients
        .ops
        .get(&request)
        .map(|op| op.desired.to_request())
}

/// A client stops waiting for an answer. The request remains pending.
pub fn give_up(world: &mut World, request: RequestId) {
    let Some(op) = world.clients.ops.get_mut(&request) else {
        return;
    };
    op.given_up = true;
    let who = op.who;
    world.stats.count("unknown outcomes", 1);
    think(world, who);
}

/// Closes all connections after the agent has died.
pub fn agent_gone(world: &mut World) {
    for (_, op) in std::mem::take(&mut world.clients.ops) {
        if !op.given_up && op.who.is_some() {
            world.stats.count("unknown outcomes", 1);
            think(world, op.who);
        }
    }
}

/// Schedules the next request of a client.
fn think(world: &mut World, who: Option<usize>) {
    let Some(who) = who else { return };
    if let Some(waits) = world.clients.waits.get_mut(who) {
        *waits = false;
    }
    let delay = world.rng.clients.around(world.setup.think);
    world.queue.after(delay, Event::Client(who));
}

/// Checks an answer and delivers it to its client.
pub fn answered(
    world: &mut World,
    request: RequestId,
    result: Result<(), RequestError>,
) -> RuleResult {
    let Some(op) = world.clients.ops.remove(&request) else {
        return hold("every request is answered once", false, || {
            format!("{request:?}")
        });
    };
    world.note("answer", request.0, format_args!("{result:?}"));
    let Some(arrived) = &op.arrived else {
        return Ok(());
    };
    match &result {
        Ok(()) => {
            hold(
                "answers are right",
                arrived.expected == Expected::Done,
                || format!("{:?} was done", op.desired),
            )?;
            if arrived.wrote {
                journal::answered(arrived.seq, world.model.saved)?;
            }
            if !op.tried {
                read_your_writes::answered(&op.desired, arrived, &world.model, &world.cluster)?;
            }
            // A later registration may still be on its way to the catalog, even if it is gone too.
            if let Desired::Deregister(id) = &op.desired
                && !world.model.services.contains_key(id)
                && world.model.gone.get(&Item::Service(id.clone())) == Some(&arrived.seq)
            {
                let writes = world.cluster.writes;
                world.rules.zombie.answered(id, !op.tried, writes);
            }
            count(world, &op.desired);
        }
        Err(RequestError::NotSaved(_)) if op.save_failed => {
            world.stats.count("answered as not saved", 1);
        }
        Err(error) => {
            hold(
                "answers are right",
                arrived.expected == Expected::Refused,
                || format!("{:?} was refused: {error}", op.desired),
            )?;
            world.stats.count("refused", 1);
        }
    }
    if !op.given_up {
        think(world, op.who);
    }
    Ok(())
}

fn count(world: &mut World, desired: &Desired) {
    match desired {
        Desired::Register { .. } => world.stats.done("registration: service"),
        Desired::RegisterCheck(_) => world.stats.done("registration: check"),
        Desired::Declare(_) => world.stats.done("registration: by files"),
        Desired::Deregister(_) => world.stats.done("removal: service"),
        Desired::DeregisterCheck(_) => world.stats.done("removal: check"),
        Desired::Ttl { .. } => world.stats.done("result: TTL report"),
        Desired::Maintain { enable, .. } => {
            let what = if *enable {
                "maintenance begun"
            } else {
                "maintenance ended"
            };
            world.stats.count(what, 1);
        }
        Desired::SyncNow => world.stats.count("requested comparisons", 1),
    }
}
