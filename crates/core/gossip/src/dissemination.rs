//! Sends packets. News should spread quickly without much traffic, and the packets of probes are
//! mostly empty. So news fills the free room of every packet, and also goes by itself to a few
//! nodes in each interval. The number of repeats grows with the logarithm of the pool's size.

use std::net::SocketAddr;

use crate::broadcasts::{BroadcastId, Topic};
use crate::effect::Effect;
use crate::member::NodeName;
use crate::nodes::Node;
use crate::state::State;
use crate::timers::Timer;
use crate::wire::message::Message;
use crate::wire::packet;
use crate::wire::packet::{COMPOUND_BYTES, PART_BYTES};
use crate::wire::stream::State as NodeState;

/// Sends messages, and news in the room that they leave.
pub(crate) fn send(state: &mut State, to: SocketAddr, messages: &[Message<'_>]) {
    let mut parts: Vec<_> = messages.iter().map(Message::encode).collect();
    let used: usize = parts.iter().map(|part| part.len() + PART_BYTES).sum();
    let free = room(state).saturating_sub(used);
    parts.extend(take_news(state, free, Topic::LAST));
    send_packet(state, to, parts);
}

/// Sends encoded messages to every node that has not failed or left, in one packet each.
pub(crate) fn send_to_all(state: &mut State, parts: Vec<Vec<u8>>) {
    let present = state.nodes.iter().filter(|(_, node)| !node.is_gone());
    let addresses: Vec<_> = present.map(|(_, node)| node.description.address).collect();
    for address in addresses {
        send_packet(state, address, parts.clone());
    }
}

/// Sends only news, in several packets if there is much. Topics after `last` are left out.
fn send_news(state: &mut State, to: SocketAddr, last: Topic) {
    let room = room(state);
    let mut parts = Vec::new();
    let mut free = room;
    for part in take_news(state, PACKETS_MAX * room, last) {
        let bytes = part.len() + PART_BYTES;
        if bytes > free {
            send_packet(state, to, std::mem::take(&mut parts));
            free = room;
        }
        free = free.saturating_sub(bytes);
        parts.push(part);
    }
    if !parts.is_empty() {
        send_packet(state, to, parts);
    }
}

fn send_packet(state: &mut State, to: SocketAddr, parts: Vec<Vec<u8>>) {
    let nonce = state.nonce();
    let bytes = state.envelope.seal_packet(packet::join(parts), nonce);
    state.effects.push(Effect::SendPacket { to, bytes });
}

/// Queues news about the life of a node.
pub(crate) fn spread(state: &mut State, message: &Message<'_>) -> Option<BroadcastId> {
    spread_as(state, Topic::Liveness, message)
}

/// The same, or with [`Topic::OldLiveness`].
pub(crate) fn spread_as(
    state: &mut State,
    topic: Topic,
    message: &Message<'_>,
) -> Option<BroadcastId> {
    let subject = match message {
        Message::Alive(alive) => alive.node,
        Message::Suspect(accusation) | Message::Dead(accusation) => accusation.node,
        _ => return None,
    };
    Some(
        state
            .broadcasts
            .push_liveness(topic, NodeName::from(subject), message.encode()),
    )
}

/// Queues a message of serf. One that fits into no packet is dropped.
pub(crate) fn spread_user(state: &mut State, topic: Topic, bytes: &[u8]) -> Option<BroadcastId> {
    let message = Message::User(bytes).encode();
    let fits = message.len() + PART_BYTES <= room(state);
    fits.then(|| state.broadcasts.push_other(topic, message))
}

/// Starts the timer for the next gossip if there is news. After a quiet time it goes out at once.
pub(crate) fn schedule(state: &mut State) {
    let has_work = !state.broadcasts.is_empty() && state.nodes.len() > 0;
    if has_work && !state.timers.is_set(&Timer::Gossip) {
        state
            .timers
            .set(Timer::Gossip, state.gossip_after.max(state.now));
    }
}

pub(crate) fn on_due(state: &mut State) {
    state.gossip_after = state.now + state.timing.gossip_interval;
    // Also a node that has failed, until it is forgotten.
    let is_wanted = |node: &Node| node.state != NodeState::Left;
    for (name, address) in state
        .nodes
        .next_for_gossip(state.timing.gossip_nodes, is_wanted)
    {
        // A node that another has removed gets only what it must contradict if it still runs. An
        // event has few repeats, and each one sent to a stopped node is wasted.
        let last = if state.members.has_left(&name) {
            Topic::Intent
        } else {
            Topic::LAST
        };
        send_news(state, address, last);
    }
}

fn take_news(state: &mut State, free: usize, last: Topic) -> Vec<Vec<u8>> {
    // The digits of the number of nodes: its logarithm to base 10, rounded up.
    let others = u32::try_from(state.nodes.len()).unwrap_or(u32::MAX);
    let digits = (others + 1).ilog10() + 1;
    let mult = state.timing.retransmit_mult;
    // In a small pool, once to each node.
    let sends_max = (mult * digits).max(others.min(2 * mult));
    let sends_max = |topic| {
        if topic == Topic::OldLiveness {
            mult
        } else {
            sends_max
        }
    };
    state.broadcasts.take(free, last, sends_max)
}

/// The bytes for the messages of a packet and their lengths.
fn room(state: &State) -> usize {
    PACKET_BYTES - COMPOUND_BYTES - state.envelope.packet_overhead_bytes()
}

/// Fits into an Ethernet frame with the headers of IP and UDP, also through most tunnels.
const PACKET_BYTES: usize = 1400;
/// The most packets with news for a node in one interval: 22 KiB. When a thousand nodes start
/// within ten seconds, fewer would delay the news by minutes.
const PACKETS_MAX: usize = 16;
