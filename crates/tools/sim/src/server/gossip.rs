//! The gossip pool of the servers and the client agents. Each process runs the production code, and
//! its packets and streams pass the simulated network.

use std::time::Duration;

use tribune_gossip::{ContactError, Effect, ExchangeId, Input, JoinId, Member, MemberEvent};
use tribune_replica::cluster_identity::{CLUSTER, ClusterTag};
use tribune_replica::disk_health::{DISK, DiskHealth};
use tribune_replica::{Input as ReplicaInput, agents};

use crate::gossip_node;
use crate::gossip_node::{DATACENTER, Description, Node, UPDATE_INTERVAL};
use crate::server::addresses::{address, machine_at, name};
use crate::server::agents::requests;
use crate::server::event::{Event, GossipEvent};
use crate::server::invariants::{RuleResult, pool};
use crate::server::machine::{Host, Identity};
use crate::server::network;
use crate::server::process::inbox;
use crate::server::setup::Machine;
use crate::server::world::World;

/// The port of servers for requests.
const SERVER_PORT: &str = "8300";

/// How long a process waits before it tries again to join a server that has not answered.
const JOIN_AGAIN: Duration = Duration::from_secs(5);

fn describe_machine(world: &World, machine: Machine) -> Description {
    let name = name(world, machine);
    let address = address(world, machine);
    let tags = match world.servers.get(machine) {
        Some(server) => {
            let disk = server
                .process
                .as_ref()
                .map(|process| process.access.role.get().disk);
            let disk = disk
                .and_then(DiskHealth::tag)
                .map(|value| (DISK, value.to_owned()));
            let Identity {
                raft_id, cluster, ..
            } = server.identity;
            let server_tags = [("port", SERVER_PORT.to_owned())].into_iter().chain(disk);
            let server_tags = server_tags.chain(cluster.value().map(|value| (CLUSTER, value)));
            gossip_node::tags(agents::ROLE_SERVER, raft_id.into(), server_tags)
        }
        None => {
            let cluster_tag = world.agents[machine - world.servers.len()].cluster.tag();
            let cluster_tag = cluster_tag.value().map(|value| (CLUSTER, value));
            gossip_node::tags(agents::ROLE_CLIENT, machine as u128 + 1, cluster_tag)
        }
    };
    Description {
        name,
        address,
        tags,
    }
}

/// The host of a machine.
pub fn host(world: &mut World, machine: Machine) -> &mut Host {
    let servers = world.servers.len();
    match world.servers.get_mut(machine) {
        Some(server) => &mut server.host,
        None => &mut world.agents[machine - servers].host,
    }
}

/// A process has started: it joins the servers.
pub fn start(world: &mut World, machine: Machine) {
    if world.agents.is_empty() {
        return;
    }
    let now = world.now();
    let description = describe_machine(world, machine);
    let seed = world.rng.gossip.seed();
    let clock = host(world, machine).clock(now);
    world.nodes[machine] = Node::start(description, clock, now, seed);
    for server in (0..world.servers.len()).filter(|server| *server != machine) {
        let delay = world.rng.gossip.around(UPDATE_INTERVAL);
        after(world, machine, delay, GossipEvent::Join(server));
    }
    after(world, machine, Duration::ZERO, GossipEvent::Tick);
    update_soon(world, machine);
}

/// Schedules an event of the current process of a machine.
pub fn after(world: &mut World, machine: Machine, delay: Duration, event: GossipEvent) {
    let epoch = Some(host(world, machine).epoch);
    world.queue.after(
        delay,
        Event::Gossip {
            machine,
            epoch,
            event,
        },
    );
}

/// Handles an event of the process with this epoch, unless it has ended.
///
/// # Errors
/// The first broken rule.
pub fn happen(
    world: &mut World,
    machine: Machine,
    epoch: Option<u64>,
    event: GossipEvent,
) -> RuleResult {
    let now = world.now();
    let host = host(world, machine);
    if epoch.is_some_and(|epoch| epoch != host.epoch) {
        return Ok(());
    }
    if let Some(until) = host.paused_until(now) {
        let epoch = Some(host.epoch);
        world.queue.at(
            until,
            Event::Gossip {
                machine,
                epoch,
                event,
            },
        );
        return Ok(());
    }
    match event {
        GossipEvent::Tick => {
            let Some(node) = &mut world.nodes[machine] else {
                return Ok(());
            };
            if !node.begin_tick(now) {
                return Ok(());
            }
            step(world, machine, Input::Tick)
        }
        GossipEvent::Packet { from, bytes } => step(world, machine, Input::Packet { from, bytes }),
        GossipEvent::Reply(id, reply) => step(world, machine, Input::Reply(id, reply)),
        GossipEvent::Join(server) => {
            let id = JoinId(server as u64);
            let address = address(world, server);
            step(world, machine, Input::Join(id, vec![address]))
        }
        GossipEvent::Request {
            from,
            epoch,
            id,
            bytes,
        } => answer(world, machine, (from, epoch, id), bytes),
        GossipEvent::Leave => step(world, machine, Input::Leave),
        GossipEvent::Update => update(world, machine),
    }
}

/// Passes an input to the pool of a process, and carries out the effects.
fn step(world: &mut World, machine: Machine, input: Input) -> RuleResult {
    let now = world.now();
    let clock = host(world, machine).clock(now);
    let Some(node) = &mut world.nodes[machine] else {
        return Ok(());
    };
    for effect in node.step(clock, input) {
        carry_out(world, machine, effect)?;
    }
    schedule(world, machine, clock);
    Ok(())
}

/// Answers a request by TCP.
fn answer(
    world: &mut World,
    machine: Machine,
    (asker, epoch, id): (Machine, u64, ExchangeId),
    bytes: Vec<u8>,
) -> RuleResult {
    let now = world.now();
    let from = address(world, asker);
    let clock = host(world, machine).clock(now);
    let mut reply = Err(ContactError::other("the connection was refused"));
    if let Some(node) = &mut world.nodes[machine] {
        let (answer, effects) = node.answer(clock, from, bytes);
        reply = answer;
        for effect in effects {
            carry_out(world, machine, effect)?;
        }
        schedule(world, machine, clock);
    }
    if world.network.connects(machine, asker) {
        let delay = world.network.stream_delay();
        let event = GossipEvent::Reply(id, reply);
        world.queue.after(
            delay,
            Event::Gossip {
                machine: asker,
                epoch: Some(epoch),
                event,
            },
        );
    }
    Ok(())
}

/// Schedules the next tick, unless an earlier one is already scheduled.
fn schedule(world: &mut World, machine: Machine, clock: Duration) {
    let Some(node) = &world.nodes[machine] else {
        return;
    };
    let wait = node.next_deadline().saturating_sub(clock);
    let now = world.now();
    let delay = host(world, machine).until(wait);
    if world.nodes[machine]
        .as_mut()
        .is_some_and(|node| node.schedule_tick(now + delay))
    {
        after(world, machine, delay, GossipEvent::Tick);
    }
}

fn carry_out(world: &mut World, machine: Machine, effect: Effect) -> RuleResult {
    match effect {
        Effect::SendPacket { to, bytes } => {
            let Some(to) = machine_at(world, to) else {
                return Ok(());
            };
            let from = address(world, machine);
            for delay in network::transmit(world, machine, to).into_iter().flatten() {
                let event = GossipEvent::Packet {
                    from,
                    bytes: bytes.clone(),
                };
                world.queue.after(
                    delay,
                    Event::Gossip {
                        machine: to,
                        epoch: None,
                        event,
                    },
                );
            }
        }
        Effect::OpenStream {
            id,
            to,
            request: bytes,
            time_max,
        } => {
            let (time_max, epoch) = {
                let host = host(world, machine);
                (host.until(time_max), host.epoch)
            };
            let timeout = GossipEvent::Reply(id, Err(ContactError::other("no answer in time")));
            after(world, machine, time_max, timeout);
            if let Some(to) =
                machine_at(world, to).filter(|to| world.network.connects(machine, *to))
            {
                let event = GossipEvent::Request {
                    from: machine,
                    epoch,
                    id,
                    bytes,
                };
                let delay = world.network.stream_delay();
                world.queue.after(
                    delay,
                    Event::Gossip {
                        machine: to,
                        epoch: None,
                        event,
                    },
                );
            }
        }
        Effect::Member(event, member) => changed(world, machine, event, &member)?,
        Effect::Joined(JoinId(server), result) => {
            if let (false, Ok(server)) = (result.failures.is_empty(), Machine::try_from(server)) {
                let delay = world.rng.gossip.around(JOIN_AGAIN);
                after(world, machine, delay, GossipEvent::Join(server));
            }
        }
        Effect::Left => crate::server::agents::left(world, machine),
        // No program sends events here.
        Effect::Event(_) | Effect::EventSent(_) => {}
        Effect::Notice(_)
        | Effect::KeyRequest(..)
        | Effect::KeyAnswer { .. }
        | Effect::Answer(_)
        | Effect::NameHolder(_) => {}
        Effect::KnowsPool => update_soon(world, machine),
    }
    Ok(())
}

/// A process sees a change of a member.
fn changed(world: &mut World, machine: Machine, event: MemberEvent, member: &Member) -> RuleResult {
    let name = &member.name;
    world.note("member", machine as u64, format_args!("{event:?}: {name}"));
    if event == MemberEvent::Failed {
        world.stats.count("members seen as failed", 1);
        pool::failed(world, machine, name)?;
    }
    update_soon(world, machine);
    Ok(())
}

fn update_soon(world: &mut World, machine: Machine) {
    if world.nodes[machine]
        .as_mut()
        .is_some_and(Node::schedule_update)
    {
        after(world, machine, UPDATE_INTERVAL, GossipEvent::Update);
    }
}

/// A server says to which cluster it belongs.
///
/// # Errors
/// The first broken rule.
pub fn set_cluster(world: &mut World, server: usize, cluster: ClusterTag) -> RuleResult {
    world.servers[server].identity.cluster = cluster;
    describe(world, server)
}

/// A process changes its tags.
///
/// # Errors
/// The first broken rule.
pub fn describe(world: &mut World, machine: Machine) -> RuleResult {
    let tags = describe_machine(world, machine).tags;
    step(world, machine, Input::SetTags(tags))
}

/// Passes the members to the replica, or the servers among them to the client agent.
fn update(world: &mut World, machine: Machine) -> RuleResult {
    let Some(node) = &mut world.nodes[machine] else {
        return Ok(());
    };
    let members = node.begin_update();
    let is_complete = node.knows_pool;
    if let Some(agent) = machine.checked_sub(world.servers.len()) {
        let own_cluster = &mut world.agents[agent].cluster;
        let before = own_cluster.id();
        own_cluster.update(&members, DATACENTER);
        if own_cluster.id() != before {
            describe(world, machine)?;
        }
        return requests::set_servers(world, agent);
    }
    let agents = agents::agents(&members, DATACENTER);
    inbox::send(
        world,
        machine,
        ReplicaInput::Pool {
            agents,
            is_complete,
        },
    );
    Ok(())
}
