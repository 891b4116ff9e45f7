//! The part of a process in the gossip pool. It runs the production code; packets always arrive.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tribune_gossip::{ContactError, Effect, ExchangeId, Input, JoinId, Tags};
use tribune_replica::cluster_identity::CLUSTER;
use tribune_replica::{Input as ReplicaInput, agents};

use crate::gossip_node;
use crate::gossip_node::{DATACENTER, Description, GOSSIP_PORT, Node, UPDATE_INTERVAL};
use crate::pool::machine::Machine;
use crate::pool::setup::Part;
use crate::pool::world::{Event, ProcessEvent, World};
use crate::pool::{process, rules};
use crate::violation::RuleResult;

const DELAY: Duration = Duration::from_micros(500);
/// How long a process waits before it tries again to join the others.
const JOIN_AGAIN: Duration = Duration::from_millis(500);

/// An input for the pool of a process.
#[derive(Debug)]
pub enum GossipInput {
    Packet(SocketAddr, Vec<u8>),
    /// A request by TCP, with the process that waits for the answer.
    Request {
        from: usize,
        epoch: u64,
        id: ExchangeId,
        bytes: Vec<u8>,
    },
    Reply(ExchangeId, Result<Vec<u8>, ContactError>),
}

fn address(machine: &Machine) -> SocketAddr {
    let [.., high, low] = machine.address.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], GOSSIP_PORT))
}

fn tags(machine: &Machine) -> Tags {
    let (role, cluster, port) = if machine.is_server() {
        (
            agents::ROLE_SERVER,
            machine.cluster,
            Some(("port", "8300".to_owned())),
        )
    } else {
        (agents::ROLE_CLIENT, machine.own_cluster.tag(), None)
    };
    let cluster = cluster.value().map(|value| (CLUSTER, value));
    gossip_node::tags(
        role,
        machine.number as u128 + 1,
        port.into_iter().chain(cluster),
    )
}

/// The part of a process that starts. Its name and address are valid.
pub fn start(world: &mut World, machine: usize) -> Option<Node> {
    let host = &world.machines[machine];
    let description = Description {
        name: host.name(),
        address: address(host),
        tags: tags(host),
    };
    Node::start(
        description,
        Duration::ZERO,
        world.queue.now(),
        world.rng.seed(),
    )
}

fn node(world: &mut World, machine: usize) -> Option<&mut Node> {
    world.machines[machine]
        .process
        .as_mut()
        .map(|process| &mut process.node)
}

/// Passes an input to the pool of a process, if one runs.
///
/// # Errors
/// The first broken rule.
pub fn step(world: &mut World, machine: usize, input: GossipInput) -> RuleResult {
    match input {
        GossipInput::Packet(from, bytes) => advance(world, machine, Input::Packet { from, bytes }),
        GossipInput::Reply(id, reply) => advance(world, machine, Input::Reply(id, reply)),
        GossipInput::Request {
            from: asker,
            epoch,
            id,
            bytes,
        } => {
            let now = world.queue.now();
            let from = address(&world.machines[asker]);
            let answer =
                node(world, machine).map(|node| node.answer(now - node.since, from, bytes));
            let refused = (
                Err(ContactError::other("the connection was refused")),
                Vec::new(),
            );
            let (reply, effects) = answer.unwrap_or(refused);
            for effect in effects {
                carry_out(world, machine, effect);
            }
            schedule(world, machine);
            let event = ProcessEvent::Gossip(GossipInput::Reply(id, reply));
            world.queue.after(
                DELAY,
                Event::Process {
                    machine: asker,
                    epoch,
                    event,
                },
            );
            Ok(())
        }
    }
}

fn advance(world: &mut World, machine: usize, input: Input) -> RuleResult {
    let now = world.queue.now();
    let effects = node(world, machine).map(|node| node.step(now - node.since, input));
    for effect in effects.into_iter().flatten() {
        carry_out(world, machine, effect);
    }
    schedule(world, machine);
    Ok(())
}

/// A deadline may have passed.
///
/// # Errors
/// The first broken rule.
pub fn tick(world: &mut World, machine: usize) -> RuleResult {
    let now = world.queue.now();
    let is_due = node(world, machine).is_some_and(|node| node.begin_tick(now));
    if is_due {
        advance(world, machine, Input::Tick)
    } else {
        Ok(())
    }
}

fn schedule(world: &mut World, machine: usize) {
    let now = world.queue.now();
    let Some(node) = node(world, machine) else {
        return;
    };
    let at = (node.since + node.next_deadline()).max(now);
    if node.schedule_tick(at) {
        world.after(machine, at - now, ProcessEvent::GossipTick);
    }
}

fn carry_out(world: &mut World, machine: usize, effect: Effect) {
    let at = |world: &World, to: SocketAddr| {
        world
            .machines
            .iter()
            .position(|host| host.process.is_some() && address(host) == to)
    };
    match effect {
        Effect::SendPacket { to, bytes } => {
            if let Some(to) = at(world, to) {
                let input = GossipInput::Packet(address(&world.machines[machine]), bytes);
                world
                    .queue
                    .after(DELAY, Event::Packet { machine: to, input });
            }
        }
        Effect::OpenStream {
            id,
            to,
            request: bytes,
            ..
        } => match at(world, to) {
            Some(to) => {
                let epoch = world.machines[machine].epoch;
                let input = GossipInput::Request {
                    from: machine,
                    epoch,
                    id,
                    bytes,
                };
                world
                    .queue
                    .after(DELAY, Event::Packet { machine: to, input });
            }
            None => {
                let reply =
                    GossipInput::Reply(id, Err(ContactError::other("the connection was refused")));
                world.after(machine, DELAY, ProcessEvent::Gossip(reply));
            }
        },
        Effect::Joined(_, result) if result.reached.is_empty() => {
            world.after(machine, JOIN_AGAIN, ProcessEvent::Join);
        }
        Effect::Joined(_, result) => {
            let replacement = &mut world.machines[machine].replacement;
            result
                .reached
                .iter()
                .for_each(|name| replacement.joined(name));
        }
        Effect::Member(..) => update_soon(world, machine),
        Effect::KnowsPool => update_soon(world, machine),
        _ => {}
    }
}

fn update_soon(world: &mut World, machine: usize) {
    if node(world, machine).is_some_and(Node::schedule_update) {
        world.after(machine, UPDATE_INTERVAL, ProcessEvent::Update);
    }
}

/// A process joins the others, until one has answered. What it learns from packets before is not
/// the whole pool.
///
/// # Errors
/// The first broken rule.
pub fn join(world: &mut World, machine: usize) -> RuleResult {
    let others = world.machines.iter().filter(|host| host.number != machine);
    // A server that knows only a foreign one is right to join that one's cluster.
    let is_foreign = world.machines[machine].part == Part::Foreign;
    let is_listed = |host: &&Machine| {
        host.process
            .as_ref()
            .is_some_and(|process| !is_foreign || process.node.knows_pool)
    };
    let others: Vec<SocketAddr> = others.filter(is_listed).map(address).collect();
    if others.is_empty() {
        world.after(machine, JOIN_AGAIN, ProcessEvent::Join);
        return Ok(());
    }
    advance(world, machine, Input::Join(JoinId(1), others))
}

/// A process changes its tags.
///
/// # Errors
/// The first broken rule.
pub fn describe(world: &mut World, machine: usize) -> RuleResult {
    let tags = tags(&world.machines[machine]);
    advance(world, machine, Input::SetTags(tags))
}

/// The addresses of all servers in the pool, as a process knows them.
pub fn servers(world: &mut World, machine: usize) -> Arc<BTreeSet<String>> {
    node(world, machine).map(Node::servers).unwrap_or_default()
}

/// Passes the members to the replica or the client agent.
///
/// # Errors
/// The first broken rule.
pub fn update(world: &mut World, machine: usize) -> RuleResult {
    let now = world.queue.now();
    let Some(node) = node(world, machine) else {
        return Ok(());
    };
    let members = node.begin_update();
    let is_complete = node.knows_pool;
    let now = now - node.since;
    if world.machines[machine].is_server() {
        let agents = agents::agents(&members, DATACENTER);
        let pool = Box::new(ReplicaInput::Pool {
            agents,
            is_complete,
        });
        return process::happen(world, machine, ProcessEvent::Replica(pool));
    }
    let Machine {
        own_cluster,
        replacement,
        ..
    } = &mut world.machines[machine];
    own_cluster.is_joining = !is_complete;
    let before = own_cluster.id();
    replacement.update(now, own_cluster, &members, DATACENTER);
    let has_changed = own_cluster.id() != before;
    let deadline = replacement.next_deadline();
    if has_changed {
        describe(world, machine)?;
    }
    if let Some(at) = deadline {
        world.after(machine, at.saturating_sub(now), ProcessEvent::Update);
    }
    rules::uses_own_servers(world, machine)
}
