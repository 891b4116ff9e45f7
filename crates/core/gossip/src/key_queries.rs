//! Delivers requests about gossip keys to all members, and their answers back to the sender. The
//! caller of the pool carries out each request, because it must save the keys before it answers.
//!
//! A request travels as a query: a message that gossip spreads to all members. Each member sends
//! its answer straight to the member that asked, and copies of it through a few others (relays) in
//! case that packet is lost.
//!
//! Invariant: a member that sends or accepts unencrypted messages never reveals a key, and never
//! encrypts a request that an outsider may have sent.

use std::net::SocketAddr;

use rand_chacha::rand_core::RngCore as _;
use tribune_ordering::Order;

use crate::broadcasts::Topic;
use crate::dissemination;
use crate::effect::Effect;
use crate::keyring::{KeyAction, Keyring};
use crate::state::State;
use crate::wire::message::Message;
use crate::wire::query::{
    KeyAnswer, KeyRequest, QueryMessage, QueryOrigin, QueryResponse, relayed,
};

/// The maximum number of members that relay a copy of an answer to the sender of a request.
/// Source: Consul 2.1 documentation, `keyring`.
pub const RELAY_FACTOR_MAX: u8 = 5;

/// Starts a keyring request, such as installing or listing gossip keys. This member always handles
/// the request itself. The other members get it only if encryption is enforced in both directions,
/// because a request may contain a key.
pub(crate) fn ask(state: &mut State, id: u32, request: KeyRequest, relay_factor: u8) {
    let time = state.members.queries.clock.now();
    let asker = QueryOrigin {
        time,
        id,
        address: Some(state.local.address),
        relay_factor,
    };
    if state.envelope.keyring.is_strict() {
        let bytes = request.encode(&asker, &state.local.name);
        // Record the query as seen, so that it is ignored when gossip brings it back.
        state.members.queries.insert(time, &bytes);
        dissemination::spread_user(state, Topic::EventOrQuery, &bytes);
    }
    state.effects.push(Effect::KeyRequest(asker, request));
}

/// Handles a query that this member has not seen before. Returns false if the query must not be
/// forwarded to other members.
pub(crate) fn on_query(state: &mut State, query: &QueryMessage<'_>) -> bool {
    let Some(request) = KeyRequest::of(query) else {
        // Queries that are not about keys are always forwarded.
        return true;
    };
    let may_forward = is_safe_to_forward(&state.envelope.keyring, request.action);
    state.effects.push(Effect::KeyRequest(query.asker, request));
    may_forward
}

fn is_safe_to_forward(keyring: &Keyring, action: KeyAction) -> bool {
    if keyring.keys.is_empty() {
        // This node has no gossip key, so an outsider may have forged this keyring request. Decide
        // whether to gossip it on to other members. A request to list the keys is passed on, so
        // that every member can answer it. That is safe, because it changes nothing and contains no
        // key. All other keyring requests stop here.
        return action == KeyAction::List;
    }
    keyring.is_strict()
}

/// Sends the answer to a key request to its sender, both directly and through random relays.
pub(crate) fn answer(state: &mut State, asker: QueryOrigin, answer: KeyAnswer) {
    let from = state.local.name.clone();
    let is_own_request = asker.address == Some(state.local.address);
    if is_own_request {
        state.effects.push(Effect::KeyAnswer {
            id: asker.id,
            from,
            answer,
        });
        return;
    }
    let Some(to) = asker.address else {
        return;
    };
    if !state.allows(to.ip()) {
        return;
    }
    let bytes = answer.encode(&asker, &from);
    dissemination::send(state, to, &[Message::User(&bytes)]);

    for relay in choose_relays(state, to, asker.relay_factor) {
        dissemination::send(state, relay, &[Message::User(&relayed(to, &bytes))]);
    }
}

/// Picks up to `relay_factor` live members at random, other than `destination`.
fn choose_relays(state: &mut State, destination: SocketAddr, relay_factor: u8) -> Vec<SocketAddr> {
    let living = state.nodes.iter().filter(|(_, node)| !node.is_gone());
    let mut relays: Vec<SocketAddr> = living.map(|(_, node)| node.description.address).collect();
    relays.retain(|relay| *relay != destination);
    // Sorting by random keys shuffles the list.
    relays.order_by_cached_key(|_| state.rng.next_u32());
    relays.truncate(relay_factor.min(RELAY_FACTOR_MAX).into());
    relays
}

/// Handles another member's answer to a request about the gossip encryption keys, such as to list
/// or install them. The answer is passed to the caller as an `Effect::KeyAnswer`.
pub(crate) fn on_response(state: &mut State, response: &QueryResponse<'_>) {
    if let Ok(answer) = KeyAnswer::decode(response.payload) {
        let id = response.id;
        let from = response.from.into();
        state.effects.push(Effect::KeyAnswer { id, from, answer });
    }
}
