//! The rules of SWIM: which claim about a node counts.
//!
//! A claim carries the incarnation of its node. Only the node itself raises that number, to
//! contradict a claim; so a newer fact replaces an older one on all nodes, in any order.
//! Source: Das, Gupta, Motivala, "SWIM", 2002, section 4.2.

use std::time::Duration;

use crate::broadcasts::Topic;
use crate::config::{is_name, is_reachable};
use crate::dissemination::{spread, spread_as};
use crate::effect::Notice;
use crate::nodes::Node;
use crate::state::{Conflict, State};
use crate::suspicion::Suspicion;
use crate::tags::META_BYTES_MAX;
use crate::timers::Timer;
use crate::wire::message::{Accusation, Alive, Message};
use crate::wire::stream::{NODES_MAX, State as NodeState};
use crate::{exchanges, members, probes};

/// A node is alive. `topic` tells whether other nodes know it.
pub(crate) fn on_alive(state: &mut State, alive: &Alive<'_>, topic: Topic) {
    if !is_valid(alive) {
        return;
    }
    if *alive.node == *state.local.name {
        return on_alive_self(state, alive);
    }
    if !state.allows(alive.address.ip()) {
        return;
    }
    let is_old = match state.nodes.get(alive.node) {
        None => alive.incarnation == 0 || state.nodes.len() + 1 >= NODES_MAX,
        Some(node) if node.description.address == alive.address => {
            !is_later(alive.incarnation, node.incarnation)
        }
        Some(node) if node.is_gone() => false,
        Some(_) => return on_claimed_name(state, alive),
    };
    if is_old {
        return;
    }
    let name = state.nodes.set_alive(alive, &mut state.rng);
    state.timers.clear(&Timer::Suspicion(name.clone()));
    schedule_other_ends(state);
    spread_as(state, topic, &Message::Alive(*alive));
    members::on_alive(state, &name);
}

/// Another node thinks that this one is alive: with old tags, or with an earlier process's tags.
fn on_alive_self(state: &mut State, alive: &Alive<'_>) {
    let own_description = state.local.describe();
    if alive.address != own_description.address {
        let name = state.local.name.clone();
        let address = own_description.address;
        exchanges::check_conflict(
            state,
            Conflict {
                name,
                address,
                other: alive.address,
            },
        );
        return;
    }
    let is_newer =
        *alive != own_description && !is_later(own_description.incarnation, alive.incarnation);
    state.set_name_holder(None);
    if is_newer {
        refute(state, alive.incarnation);
    }
}

/// A second node has the name of a node that is alive. It is remembered until that one has ended:
/// usually it is the same node after a restart with another address.
fn on_claimed_name(state: &mut State, alive: &Alive<'_>) {
    let now = state.now;
    let message = Message::Alive(*alive).encode();
    let Some(node) = state.nodes.get_mut(alive.node) else {
        return;
    };
    let is_known = node.claim.as_ref().is_some_and(|claim| claim.1 == message);
    let address = node.description.address;
    node.claim = Some(Box::new((now, message)));
    if let Some(suspicion) = &mut node.suspicion {
        suspicion.expect_no_confirmation();
        schedule_end(state, alive.node);
    }
    state.nodes.probe_soon(alive.node);
    if !is_known {
        let name = alive.node.into();
        exchanges::check_conflict(
            state,
            Conflict {
                name,
                address,
                other: alive.address,
            },
        );
    }
}

/// A node does not answer somebody. This node tries it soon: the answer would contradict the claim,
/// even if the news of it does not arrive.
pub(crate) fn on_suspect(state: &mut State, accusation: &Accusation<'_>) {
    if suspect(state, accusation) {
        state.nodes.probe_soon(accusation.node);
    }
}

/// Suspects a node. True if nobody did before.
pub(crate) fn suspect(state: &mut State, accusation: &Accusation<'_>) -> bool {
    if !is_name(accusation.from) {
        return false;
    }
    if *accusation.node == *state.local.name {
        on_accused(state, accusation);
        return false;
    }
    let nodes = state.nodes.present() + 1;
    let Some(node) = state.nodes.get_mut(accusation.node) else {
        return false;
    };
    if is_later(node.incarnation, accusation.incarnation) || node.is_gone() {
        return false;
    }
    let is_new = node.suspicion.is_none();
    if let Some(suspicion) = &mut node.suspicion {
        if !suspicion.confirm(accusation.from) {
            return false;
        }
    } else {
        let mut suspicion = Suspicion::new(state.now, accusation.from, nodes, &state.timing);
        if node.claim.is_some() {
            suspicion.expect_no_confirmation();
        }
        node.suspicion = Some(Box::new(suspicion));
        node.incarnation = accusation.incarnation;
        state
            .nodes
            .set_state(accusation.node, NodeState::Suspect, state.now);
    }
    schedule_end(state, accusation.node);
    if is_new {
        schedule_other_ends(state);
    }
    spread(state, &Message::Suspect(*accusation));
    is_new
}

/// Starts the timer for the last chances of a suspected node, unless it has them already.
fn schedule_end(state: &mut State, name: &str) {
    let suspicion = state
        .nodes
        .get(name)
        .and_then(|node| node.suspicion.as_ref());
    if let Some(suspicion) = suspicion.filter(|suspicion| suspicion.last_chances == 0) {
        let last_chances = state.timing.probe_timeout * LAST_CHANCES;
        let witnesses = state.nodes.iter().filter(|(other, node)| {
            is_alive(node) && suspicion.may_confirm(other) && ***other != *name
        });
        let witnesses = witnesses.take(suspicion.confirmations_max).count();
        let at = suspicion.deadline(witnesses).saturating_sub(last_chances);
        state.timers.set(Timer::Suspicion(name.into()), at);
    }
}

/// The number of living nodes has changed. If there are only few, each may be the one whose word a
/// suspicion waits for.
fn schedule_other_ends(state: &mut State) {
    let few = usize::try_from(state.timing.suspicion_mult).unwrap_or(usize::MAX);
    let alive = state.nodes.iter().filter(|(_, node)| is_alive(node));
    if !state.timers.has_suspicion() || alive.take(few.saturating_add(1)).count() > few {
        return;
    }
    let suspected = state
        .nodes
        .iter()
        .filter(|(_, node)| node.state == NodeState::Suspect);
    let suspected: Vec<_> = suspected.map(|(name, _)| name.clone()).collect();
    suspected.iter().for_each(|name| schedule_end(state, name));
}

/// A suspected node did not answer in time.
pub(crate) fn on_suspicion_over(state: &mut State, name: &str) {
    let Some(node) = state.nodes.get_mut(name) else {
        return;
    };
    let incarnation = node.incarnation;
    let address = node.description.address;
    let from = state.local.name.clone();
    let accusation = Accusation {
        incarnation,
        node: name,
        from: &from,
    };
    if let Some(suspicion) = &mut node.suspicion
        && suspicion.last_chances < LAST_CHANCES
    {
        // It may have answered others, and the news of that may be lost.
        suspicion.last_chances += 1;
        let sequence = state.probes.next_sequence();
        probes::warn(state, address, sequence, &accusation);
        return state.start_timer(Timer::Suspicion(name.into()), state.timing.probe_timeout);
    }
    let is_confirmed = node
        .suspicion
        .as_ref()
        .is_some_and(|suspicion| suspicion.has_other(&from));
    on_dead(state, &accusation);
    if !is_confirmed && state.nodes.get(name).is_some_and(Node::is_gone) {
        // This node may be cut off itself. So the others hear only a suspicion: the accused node
        // can contradict before they take it for failed.
        spread(state, &Message::Suspect(accusation));
    }
}

/// A node has failed, or left if it says so itself.
pub(crate) fn on_dead(state: &mut State, accusation: &Accusation<'_>) {
    if !is_name(accusation.from) || accusation.from == ABSENCE {
        return;
    }
    if *accusation.node == *state.local.name {
        return on_accused(state, accusation);
    }
    let Some(node) = state.nodes.get_mut(accusation.node) else {
        return;
    };
    if is_later(node.incarnation, accusation.incarnation) || node.is_gone() {
        return;
    }
    let has_left = accusation.from == accusation.node;
    if has_left && (accusation.incarnation != node.incarnation || node.suspicion.is_some()) {
        // It may come from another node with this name that leaves, or be a copy of that. This one
        // gets the chance to contradict.
        let from = state.local.name.clone();
        return on_suspect(
            state,
            &Accusation {
                from: &from,
                ..*accusation
            },
        );
    }
    node.incarnation = accusation.incarnation;
    node.suspicion = None;
    let claim = node
        .claim
        .take()
        .filter(|claim| state.now < claim.0 + CLAIM_AGE_MAX);
    let ended = if has_left {
        NodeState::Left
    } else {
        NodeState::Dead
    };
    state.nodes.set_state(accusation.node, ended, state.now);
    state
        .timers
        .clear(&Timer::Suspicion(accusation.node.into()));
    schedule_other_ends(state);
    spread(state, &Message::Dead(*accusation));
    members::on_gone(state, accusation.node, has_left);
    if state.nodes.present() == 0 {
        members::schedule_reconnect(state);
    }
    if let Some(Ok(Message::Alive(alive))) = claim.as_ref().map(|claim| Message::decode(&claim.1)) {
        on_alive(state, &alive, Topic::Liveness);
    }
}

fn on_accused(state: &mut State, accusation: &Accusation<'_>) {
    if !state.local.stage.is_member() || state.local.absence.is_some() {
        return;
    }
    if !is_later(state.local.incarnation, accusation.incarnation) {
        // Otherwise the claim is about an earlier process of this node.
        if *accusation.from != *state.local.name {
            state.change_awareness(1);
            state.notice(Notice::Accused {
                by: accusation.from.into(),
            });
        }
        refute(state, accusation.incarnation);
    } else {
        // The sender has missed an earlier answer.
        announce(state);
    }
}

fn refute(state: &mut State, incarnation: u32) {
    if !state.local.stage.is_member() {
        return;
    }
    state.local.incarnation = next_incarnation(incarnation);
    announce(state);
}

/// Whether an incarnation is later than another. The numbers wrap around, so that a node can
/// contradict every claim about it.
///
/// Source: RFC 1982, section 3.2.
pub(crate) fn is_later(incarnation: u32, other: u32) -> bool {
    (1..1 << 31).contains(&incarnation.wrapping_sub(other))
}

/// Without 0: no node has it.
pub(crate) fn next_incarnation(incarnation: u32) -> u32 {
    incarnation.wrapping_add(1).max(1)
}

/// Tells the pool the address, the tags and the incarnation of this node.
pub(crate) fn announce(state: &mut State) {
    let name = state.local.name.clone();
    let message = Message::Alive(state.local.describe()).encode();
    state
        .broadcasts
        .push_liveness(Topic::Liveness, name, message);
}

/// Agents of memberlist crash if they get a node without versions, so those are not passed on.
fn is_valid(alive: &Alive<'_>) -> bool {
    let [min, max, ..] = alive.versions;
    let has_versions = min > 0 && min <= max;
    let is_reachable = is_reachable(alive.address);
    has_versions && is_reachable && is_name(alive.node) && alive.meta.len() <= META_BYTES_MAX
}

/// Whether other nodes can be reached through this one.
pub(crate) fn is_alive(node: &Node) -> bool {
    node.state == NodeState::Alive
}

/// The accuser in the failure of an absent node. Tribune's agents ignore such a failure.
pub(crate) const ABSENCE: &str = "tribune:absence";
/// Both the packet and its answer can be lost.
const LAST_CHANCES: u32 = 2;
/// Two intervals of push/pull exchanges: a node that is still there has repeated its claim.
const CLAIM_AGE_MAX: Duration = Duration::from_secs(60);
