//! Finds failures by probing one node after the other. A missing answer may only mean a lost packet
//! or a bad route. So before this node suspects the target, it asks others to probe it, and tries
//! TCP. If those helpers are silent too, the fault may be here, and later probes get more time.
//!
//! An ack is the answer to a ping. A helper sends a nack to say that it got no ack either. This
//! node's `awareness` is a score of its own slowness: 0 is healthy, and each point lengthens
//! probes.
//!
//! A probe starts in `on_due`. Unless `on_ack` ends it, `on_timeout` and then `on_end` follow.

use std::net::SocketAddr;

use crate::dissemination::send;
use crate::member::NodeName;
use crate::state::{ForwardedProbe, Probe, State};
use crate::timers::Timer;
use crate::wire::coordinate::Coordinate;
use crate::wire::message::{Accusation, IndirectPing, Message, Ping};
use crate::wire::stream::State as NodeState;
use crate::{exchanges, liveness};

/// The first version of memberlist's protocol that has nacks.
const NACK_PROTOCOL: u8 = 4;
/// The maximum number of probes that this node runs for other nodes at once. A healthy pool stays
/// far below it, because few nodes choose the same helper at the same time.
const FORWARDED_MAX: usize = 1024;

/// Starts the next probe, unless the previous probe is still in progress.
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
    state.probes.current = Some(Probe {
        sequence,
        sent_at: state.now,
        node: name.clone(),
        incarnation,
        address,
        nacks_expected: 0,
        nacks: 0,
        has_stream_answer: false,
    });

    let own_name = state.local.name.clone();
    if is_suspect {
        let accusation = Accusation {
            incarnation,
            node: &name,
            from: &own_name,
        };
        ping_suspect(state, address, sequence, &accusation);
    } else {
        let ping = ping(state, sequence, &name, &own_name);
        send(state, address, &[Message::Ping(ping)]);
    }

    state.start_timer(Timer::ProbeTimeout, state.timing.probe_timeout);
    let slowness = state.local.awareness + 1;
    state.start_timer(Timer::ProbeEnd, state.timing.probe_interval * slowness);
}

/// Pings a suspected node and tells it about the suspicion, so that its answer can refute it.
pub(crate) fn ping_suspect(
    state: &mut State,
    to: SocketAddr,
    sequence: u32,
    accusation: &Accusation<'_>,
) {
    let ping = ping(state, sequence, accusation.node, accusation.from);
    send(
        state,
        to,
        &[Message::Ping(ping), Message::Suspect(*accusation)],
    );
}

/// Handles a direct probe that got no ack in time: asks other nodes to probe the target, and also
/// pings it over TCP.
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

    let own_name = state.local.name.clone();
    let mut nacks_expected = 0;
    for (helper, address) in &helpers {
        let wants_nack = state.nodes.get(helper).is_some_and(|helper_node| {
            let [_, protocol_max, ..] = helper_node.description.versions;
            protocol_max >= NACK_PROTOCOL
        });
        nacks_expected += i32::from(wants_nack);
        let ping = ping(state, sequence, &node, &own_name);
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
    exchanges::ping(state, target, &ping(state, sequence, &node, &own_name));
}

/// Ends a probe that got no ack over UDP. The target becomes a suspect unless it answered over TCP.
pub(crate) fn on_end(state: &mut State) {
    let Some(probe) = state.probes.current.take() else {
        return;
    };
    if probe.has_stream_answer {
        state.change_awareness(-1);
        return;
    }

    // If we asked for no nack, or one is missing, our own network may be at fault, so give later
    // probes more time. Add 1 in total, and not 1 per missing nack, because the nacks of Consul's
    // agents arrive only after our probe has ended.
    let helpers_confirm_failure = probe.nacks_expected != 0 && probe.nacks >= probe.nacks_expected;
    if !helpers_confirm_failure {
        state.change_awareness(1);
    }

    let own_name = state.local.name.clone();
    let accusation = Accusation {
        incarnation: probe.incarnation,
        node: &probe.node,
        from: &own_name,
    };
    liveness::suspect(state, &accusation);
}

/// Handles an ack, either for this node's own probe or for a probe that it runs for another node.
pub(crate) fn on_ack(state: &mut State, sequence: u32, payload: &[u8]) {
    let own_probe = state
        .probes
        .current
        .take_if(|probe| probe.sequence == sequence);
    if let Some(probe) = own_probe {
        // An ack that another node has relayed carries no coordinate.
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
        let no_coordinate = &[];
        send(
            state,
            forwarded.requester,
            &[Message::Ack(forwarded.sequence, no_coordinate)],
        );
    }
}

/// Records that the target of the current probe has answered over TCP, so it will not be suspected.
/// The probe stays open, because a late ack over UDP can still provide a round-trip time for the
/// network coordinates.
pub(crate) fn on_stream_ack(state: &mut State, sequence: u32) {
    if let Some(probe) = &mut state.probes.current
        && probe.sequence == sequence
    {
        probe.has_stream_answer = true;
    }
}

pub(crate) fn on_nack(state: &mut State, sequence: u32) {
    if let Some(probe) = &mut state.probes.current
        && probe.sequence == sequence
    {
        probe.nacks += 1;
    }
}

/// Answers a ping, unless it is meant for a different node that used to have this address.
pub(crate) fn on_ping(state: &mut State, from: SocketAddr, ping: &Ping<'_>) {
    if !is_for_self(state, ping) {
        return;
    }
    let coordinate = state.probes.coordinates.own.encode();
    let mut answer = vec![Message::Ack(ping.sequence, &coordinate)];
    let sender_name = ping.source_node;
    let own_name = state.local.name.clone();
    if let Some(sender) = state.nodes.get(sender_name)
        && sender.state == NodeState::Dead
    {
        // The sender was probably cut off, and does not know that it was declared dead. A suspect
        // message makes it announce a higher incarnation, which also overrides its dead status.
        let incarnation = sender.incarnation;
        answer.push(Message::Suspect(Accusation {
            incarnation,
            node: sender_name,
            from: &own_name,
        }));
    }
    send(state, ping.source.unwrap_or(from), &answer);
}

pub(crate) fn is_for_self(state: &State, ping: &Ping<'_>) -> bool {
    ping.node.is_empty() || *ping.node == *state.local.name
}

/// Probes a node on behalf of another node whose direct probe got no ack.
pub(crate) fn on_indirect_ping(state: &mut State, from: SocketAddr, request: &IndirectPing<'_>) {
    if state.probes.forwarded.len() >= FORWARDED_MAX || !state.allows(request.target.ip()) {
        return;
    }
    let forwarded = ForwardedProbe {
        requester: request.ping.source.unwrap_or(from),
        sequence: request.ping.sequence,
        wants_nack: request.wants_nack,
    };
    let sequence = state.probes.next_sequence();
    state.probes.forwarded.insert(sequence, forwarded);
    state.start_timer(Timer::ForwardedProbe(sequence), state.timing.probe_timeout);
    let own_name = state.local.name.clone();
    let ping = ping(state, sequence, request.ping.node, &own_name);
    send(state, request.target, &[Message::Ping(ping)]);
}

/// Ends a probe that this node ran for another node, and that got no ack.
pub(crate) fn on_forwarded_timeout(state: &mut State, sequence: u32) {
    let forwarded = state.probes.forwarded.remove(&sequence);
    if let Some(forwarded) = forwarded
        && forwarded.wants_nack
    {
        send(
            state,
            forwarded.requester,
            &[Message::Nack(forwarded.sequence)],
        );
    }
}

/// Builds a ping from the node `from` to `node`, without sending it. `exchanges::ping` sends one
/// over TCP.
pub(crate) fn ping<'a>(state: &State, sequence: u32, node: &'a str, from: &'a str) -> Ping<'a> {
    Ping {
        sequence,
        node,
        source: Some(state.local.address),
        source_node: from,
    }
}
