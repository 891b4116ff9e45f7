//! The network between the servers and the client agents: it delays messages, loses and repeats
//! some, and separates machines. Every message goes through its bytes.

use std::time::Duration;

use bytes::Bytes;
use tribune_replica::{Input, MessageBody, MessageKind, ServerMessage};

use crate::server::addresses;
use crate::server::event::Event;
use crate::server::faults::{Fault, FaultTiming, NetworkFault};
use crate::server::invariants::{RuleResult, lease, resources};
use crate::server::links::Network;
use crate::server::process::inbox;
use crate::server::setup::Machine;
use crate::server::world::{World, start_operation};

/// How long a separation lasts, and how long each part of a flapping one.
const LASTS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(40));
const FLAPS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(3));

/// How long a new leader is isolated: the others elect another one.
const NEW_LEADER: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));

/// The maximum number of changes of a flapping separation.
const FLAPS_MAX: u64 = 20;

/// The maximum mean delay of a bad network.
const DELAY_MAX: Duration = Duration::from_millis(150);

/// The number of restarts of another server while a link is cut, and the time in which they occur.
const RESTARTS: usize = 20;
const RESTARTS_LAST: Duration = Duration::from_secs(6);

/// A fault that waits for a vote begins within this time after it.
const AFTER_VOTE: Duration = Duration::from_millis(20);

/// Sends the messages of a server.
pub fn send(world: &mut World, from: usize, messages: Vec<ServerMessage>) -> RuleResult {
    for message in messages {
        match &message.body {
            MessageBody::Raft(raft)
                if matches!(raft.kind, MessageKind::Append | MessageKind::Heartbeat) =>
            {
                let is_new = raft.term > world.rules.leader.newest_term();
                world.rules.leader.acts(raft.term, from)?;
                if is_new && std::mem::take(&mut world.network.isolates_next_leader) {
                    isolate_for_a_while(world, from);
                }
            }
            MessageBody::Raft(raft) if raft.kind == MessageKind::VoteResponse && !raft.reject => {
                lease::votes(world.servers[from].host.clock(world.now()))?;
                start_operation(world, from, FaultTiming::Vote, AFTER_VOTE);
            }
            _ => {}
        }
        let process = world.servers[from].process.as_ref();
        let is_connected = process.is_some_and(|process| process.connections.reaches(message.to));
        match addresses::server_of(world, message.to) {
            Some(to) if is_connected => send_one(world, from, to, message.encode().into())?,
            _ => world.stats.count("messages without a connection", 1),
        }
    }
    Ok(())
}

fn send_one(world: &mut World, from: usize, to: usize, bytes: Bytes) -> RuleResult {
    world.stats.count("messages between servers", 1);
    let delays = transmit(world, from, to);
    let on_way_bytes = world.network.on_way_bytes.entry((from, to)).or_default();
    *on_way_bytes += delays.iter().flatten().count() * bytes.len();
    resources::on_way(*on_way_bytes)?;
    for delay in delays.into_iter().flatten() {
        world.queue.after(
            delay,
            Event::Deliver {
                from,
                to,
                bytes: bytes.clone(),
            },
        );
    }
    Ok(())
}

/// Sends a message that may be lost or repeated. Returns the delay of each copy.
pub fn transmit(world: &mut World, from: Machine, to: Machine) -> [Option<Duration>; 2] {
    let network = &mut world.network;
    if network.cut.contains(&(from, to)) {
        if let Some(fault) = network.unseen.take() {
            world.count_fault(fault);
        }
        world.stats.count("messages cut off", 1);
        return [None; 2];
    }
    let is_lost = network.lost_per_mille > 0 && network.rng.chance(network.lost_per_mille);
    let is_repeated =
        network.repeated_per_mille > 0 && network.rng.chance(network.repeated_per_mille);
    if is_lost {
        world.count_fault("message lost");
        return [None; 2];
    }
    let first = Some(network.message_delay());
    let second = is_repeated.then(|| network.message_delay());
    if is_repeated {
        world.count_fault("message repeated");
    }
    [first, second]
}

/// Two servers introduce themselves on a new connection.
pub fn exchange(
    world: &mut World,
    one: usize,
    introduction: ServerMessage,
    other: usize,
    theirs: ServerMessage,
) -> RuleResult {
    send_one(world, one, other, introduction.encode().into())?;
    send_one(world, other, one, theirs.encode().into())
}

/// A message arrives. It may be for a process that has ended: the next one gets it then, unless it
/// has another Raft id. Introductions name no receiver.
pub fn deliver(world: &mut World, from: usize, to: usize, bytes: &[u8]) -> RuleResult {
    if let Some(on_way_bytes) = world.network.on_way_bytes.get_mut(&(from, to)) {
        *on_way_bytes -= bytes.len();
    }
    let receiver_id = world.servers[to].identity.raft_id;
    match ServerMessage::decode(bytes) {
        Ok(message) if message.to == receiver_id || message.to == 0 => {
            if let Some(process) = &mut world.servers[to].process {
                process.inbox_bytes += bytes.len();
                resources::arrived(process.inbox_bytes)?;
            }
            inbox::send(world, to, Input::Message(message));
        }
        Ok(_) => {}
        Err(error) => world.note("message", to as u64, format_args!("{error}")),
    }
    Ok(())
}

/// Begins a fault, which ends the one before.
pub fn inject(world: &mut World, fault: NetworkFault) {
    let servers = world.servers.len();
    let machines = world.nodes.len();
    let leader = world
        .leader()
        .unwrap_or_else(|| world.rng.nemesis.place(servers));
    let network = &mut world.network;
    network.heal();
    network.fault += 1;
    let rng = &mut world.rng.nemesis;
    let one = rng.place(servers);
    let other = (leader + 1 + rng.place(servers - 1)) % servers;
    match fault {
        NetworkFault::Split => {
            let group: Vec<bool> = (0..machines).map(|_| rng.chance(500)).collect();
            for (one, other) in (0..machines).flat_map(|one| (0..one).map(move |to| (one, to))) {
                if group[one] != group[other] {
                    network.cut_both_ways(one, other);
                }
            }
            network.unseen = Some("network split");
        }
        NetworkFault::OneWay => {
            let sends = rng.chance(500);
            let pairs = (0..machines).map(|peer| if sends { (one, peer) } else { (peer, one) });
            network.cut.extend(pairs);
            network.unseen = Some("one direction cut");
        }
        NetworkFault::Link => {
            network.cut_both_ways(leader, other);
            network.unseen = Some("one link cut");
            // Another server may forget again and again that the leader is alive.
            let third = (0..servers).find(|third| *third != leader && *third != other);
            if let Some(third) = third.filter(|_| rng.chance(500)) {
                for _ in 0..RESTARTS {
                    let delay = rng.between(Duration::ZERO, RESTARTS_LAST);
                    world
                        .queue
                        .after(delay, Event::InjectFault(third, Fault::Kill));
                }
            }
        }
        NetworkFault::IsolatedLeader => {
            isolate(network, leader, machines);
            network.unseen = Some("leader isolated");
        }
        NetworkFault::FlappingLeader => {
            let left = rng.below(FLAPS_MAX);
            let event = Event::Flap {
                fault: network.fault,
                server: leader,
                left,
            };
            world.queue.after(Duration::ZERO, event);
            return;
        }
        NetworkFault::Bad => {
            network.delay = rng
                .around(DELAY_MAX / 4)
                .min(DELAY_MAX)
                .max(network.usual_delay);
            network.lost_per_mille = u32::try_from(rng.below(400)).unwrap_or(0);
            network.repeated_per_mille = u32::try_from(rng.below(300)).unwrap_or(0);
        }
    }
    let length = rng.around((LASTS.0 + LASTS.1) / 6).clamp(LASTS.0, LASTS.1);
    world.queue.after(length, Event::HealNetwork(network.fault));
}

/// Isolates a new leader before it can send its first messages.
fn isolate_for_a_while(world: &mut World, server: usize) {
    let machines = world.nodes.len();
    let network = &mut world.network;
    network.heal();
    network.fault += 1;
    isolate(network, server, machines);
    network.unseen = Some("new leader isolated");
    let length = world.rng.nemesis.between(NEW_LEADER.0, NEW_LEADER.1);
    world.queue.after(length, Event::HealNetwork(network.fault));
}

fn isolate(network: &mut Network, server: usize, machines: usize) {
    (0..machines).for_each(|peer| network.cut_both_ways(server, peer));
}

/// Isolates a server, or connects it again, and schedules the next change.
pub fn flap(world: &mut World, fault: u64, server: usize, left: u64) {
    if world.network.fault != fault {
        return;
    }
    let machines = world.nodes.len();
    let is_isolated = !world.network.cut.is_empty();
    world.network.heal();
    if !is_isolated && left > 0 {
        isolate(&mut world.network, server, machines);
        world.network.unseen = Some("leader flapped");
    }
    if left > 0 {
        let length = world.rng.nemesis.between(FLAPS.0, FLAPS.1);
        world.queue.after(
            length,
            Event::Flap {
                fault,
                server,
                left: left - 1,
            },
        );
    }
}

/// Ends the fault with this number, if it still lasts; without a number, any.
pub fn heal(world: &mut World, fault: Option<u64>) {
    if fault.is_none_or(|fault| world.network.fault == fault) {
        world.network.fault += 1;
        world.network.heal();
        world.network.isolates_next_leader &= world.faults_enabled;
    }
}
