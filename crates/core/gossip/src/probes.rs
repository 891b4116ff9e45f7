//! Finds failures by probing one node after the other. A missing answer may only mean a lost packet
//! or a bad route. So before this node suspects the target, it asks others to probe it, and tries
//! TCP. If those helpers are silent too, the fault may be here, and later probes get more time.

use std::net::SocketAddr;

use crate::dissemination::send;
use crate::member::NodeName;
use crate::state::{ForwardedProbe, Probe, State};
use crate::timers::Timer;
use crate::wire::coordinate::Coordinate;
use crate::wire::message::{Accusation, IndirectPing, Message, Ping};
use crate::wire::stream::State as NodeState;
use crate::{exchanges, liveness};

/// Begins the next probe, unless the last one takes longer.
pub(crate) fn on_due(state: &mut State) {
    state.start_timer(Timer::Probe, state.timing.probe_interval);
    if state.probes.current.is_some() {
        return;
    }
    let Some((name, node)) = state.nodes.next_to_probe(&mut state.rng) else {
        return;
    };
    let incarnation = node.incarnation;
    let address = node.description.address;
    let is_suspect = node.state == NodeState::Suspect;
    let sequence = state.probes.next_sequence();
    let nacks_expected = 0;
    let nacks = 0;
    let has_stream_answer = false;
    let node = name.clone();
    state.probes.current = Some(Probe {
        sequence,
        sent_at: state.now,
        node,
        incarnation,
        address,
        nacks_expected,
        nacks,
        has_stream_answer,
    });
    let from = state.local.name.clone();
    if is_suspect {
        warn(
            state,
            address,
            sequence,
            &Accusation {
                incarnation,
                node: &name,
                from: &from,
            },
        );
    } else {
        let ping = ping(state, sequence, &name, &from);
        send(state, address, &[Message::Ping(ping)]);
    }
    state.start_timer(Timer::ProbeTimeout, state.timing.probe_timeout);
    let slowness = state.local.awareness + 1;
    state.start_timer(Timer::ProbeEnd, state.timing.probe_interval * slowness);
}

/// Pings a suspected node and says so: its answer contradicts the suspicion.
pub(crate) fn warn(state: &mut State, to: SocketAddr, sequence: u32, accusation: &Accusation<'_>) {
    let ping = ping(state, sequence, accusation.node, accusation.from);
    send(
        state,
        to,
        &[Message::Ping(ping), Message::Suspect(*accusation)],
    );
}

/// The node has not answered: asks others to probe it, and tries TCP.
pub(crate) fn on_timeout(state: &mut State) {
    let Some(probe) = &state.probes.current else {
        return;
    };
    let sequence = probe.sequence;
    let target = probe.address;
    let node = probe.node.clone();
    let is_helper = |name: &NodeName, other: &_| *name != node && liveness::is_alive(other);
    let helpers = state
        .nodes
        .sample(state.timing.indirect_probes, &mut state.rng, is_helper);
    let from = state.local.name.clone();
    let mut nacks_expected = 0;
    for (helper, address) in &helpers {
        let protocol = state
            .nodes
            .get(helper)
            .map_or(0, |node| node.description.versions[1]);
        let wants_nack = protocol >= NACK_PROTOCOL;
        nacks_expected += i32::from(wants_nack);
        let ping = ping(state, sequence, &node, &from);
        let request = Message::IndirectPing(IndirectPing {
            ping,
            target,
            wants_nack,
        });
        send(state, *address, &[request]);
    }
    if let Some(probe) = &mut state.probes.current {
        probe.nacks_expected = nacks_expected;
    }
    exchanges::ping(state, target, &ping(state, sequence, &node, &from));
}

/// The time of the probe is over.
pub(crate) fn on_end(state: &mut State) {
    let Some(probe) = state.probes.current.take() else {
        return;
    };
    if probe.has_stream_answer {
        state.change_awareness(-1);
        return;
    }
    // If a helper does not answer either, the problem may be at this node. It counts once: agents
    // of memberlist answer too late for this probe.
    let is_helped = probe.nacks_expected > 0 && probe.nacks >= probe.nacks_expected;
    state.change_awareness(if is_helped { 0 } else { 1 });
    let from = state.local.name.clone();
    let accusation = Accusation {
        incarnation: probe.incarnation,
        node: &probe.node,
        from: &from,
    };
    liveness::suspect(state, &accusation);
}

pub(crate) fn on_ack(state: &mut State, sequence: u32, payload: &[u8]) {
    if let Some(probe) = state
        .probes
        .current
        .take_if(|probe| probe.sequence == sequence)
    {
        // An answer that a helper has passed on has none.
        if let Ok(coordinate) = Coordinate::decode(payload) {
            let round_trip = state.now.saturating_sub(probe.sent_at);
            state
                .probes
                .coordinates
                .measure(probe.node, coordinate, round_trip);
        }
        state.timers.clear(&Timer::ProbeTimeout);
        state.timers.clear(&Timer::ProbeEnd);
        state.change_awareness(-1);
    } else if let Some(forwarded) = state.probes.forwarded.remove(&sequence) {
        state.timers.clear(&Timer::ForwardedProbe(sequence));
        send(
            state,
            forwarded.requester,
            &[Message::Ack(forwarded.sequence, &[])],
        );
    }
}

/// The node has answered by TCP. Its UDP answer still counts until the end of the probe.
pub(crate) fn on_stream_ack(state: &mut State, sequence: u32) {
    if let Some(probe) = &mut state.probes.current {
        probe.has_stream_answer |= probe.sequence == sequence;
    }
}

pub(crate) fn on_nack(state: &mut State, sequence: u32) {
    if let Some(probe) = &mut state.probes.current {
        probe.nacks += i32::from(probe.sequence == sequence);
    }
}

/// Answers a probe, unless it is for an earlier node with this address.
pub(crate) fn on_ping(state: &mut State, from: SocketAddr, ping: &Ping<'_>) {
    if !is_for_self(state, ping) {
        return;
    }
    let coordinate = state.probes.coordinates.own.encode();
    let mut answer = vec![Message::Ack(ping.sequence, &coordinate)];
    let node = ping.source_node;
    let own_name = state.local.name.clone();
    if let Some(known) = state
        .nodes
        .get(node)
        .filter(|known| known.state == NodeState::Dead)
    {
        // It was cut off, and does not know that others take it for failed.
        let incarnation = known.incarnation;
        answer.push(Message::Suspect(Accusation {
            incarnation,
            node,
            from: &own_name,
        }));
    }
    send(state, ping.source.unwrap_or(from), &answer);
}

pub(crate) fn is_for_self(state: &State, ping: &Ping<'_>) -> bool {
    ping.node.is_empty() || *ping.node == *state.local.name
}

/// Probes a node for another one.
pub(crate) fn on_indirect_ping(state: &mut State, from: SocketAddr, request: &IndirectPing<'_>) {
    if state.probes.forwarded.len() >= FORWARDED_MAX || !state.allows(request.target.ip()) {
        return;
    }
    let requester = request.ping.source.unwrap_or(from);
    let their_sequence = request.ping.sequence;
    let wants_nack = request.wants_nack;
    let forwarded = ForwardedProbe {
        requester,
        sequence: their_sequence,
        wants_nack,
    };
    let sequence = state.probes.next_sequence();
    state.probes.forwarded.insert(sequence, forwarded);
    state.start_timer(Timer::ForwardedProbe(sequence), state.timing.probe_timeout);
    let own_name = state.local.name.clone();
    let ping = ping(state, sequence, request.ping.node, &own_name);
    send(state, request.target, &[Message::Ping(ping)]);
}

pub(crate) fn on_forwarded_timeout(state: &mut State, sequence: u32) {
    let forwarded = state.probes.forwarded.remove(&sequence);
    if let Some(forwarded) = forwarded.filter(|forwarded| forwarded.wants_nack) {
        send(
            state,
            forwarded.requester,
            &[Message::Nack(forwarded.sequence)],
        );
    }
}

pub(crate) fn ping<'a>(state: &State, sequence: u32, node: &'a str, from: &'a str) -> Ping<'a> {
    Ping {
        sequence,
        node,
        source: Some(state.local.address),
        source_node: from,
    }
}

/// The first version of memberlist's protocol that has nacks.
const NACK_PROTOCOL: u8 = 4;
/// Far more than a pool causes: few nodes need the same helper at once.
const FORWARDED_MAX: usize = 1024;
