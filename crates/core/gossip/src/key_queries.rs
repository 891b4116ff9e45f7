//! Carries requests about keys to all members, and their answers back. The caller of the pool
//! carries a request out, since it must save the keys before it answers.
//!
//! Invariant: a member that sends or accepts plain text never reveals a key, and never encrypts a
//! request that a stranger may have sent.

use std::net::SocketAddr;

use rand_chacha::rand_core::RngCore as _;
use tribune_ordering::Order;

use crate::broadcasts::Topic;
use crate::dissemination;
use crate::effect::Effect;
use crate::keyring::{KeyAction, Keyring};
use crate::state::State;
use crate::wire::message::Message;
use crate::wire::query::{Asker, KeyAnswer, KeyRequest, QueryMessage, QueryResponse, relayed};

/// The most members that send an answer on. Source: Consul 2.1 documentation, `keyring`.
pub const RELAY_FACTOR_MAX: u8 = 5;

/// Sends a request to this member, and to all others if encryption is enforced both ways.
pub(crate) fn ask(state: &mut State, id: u32, request: KeyRequest, relay_factor: u8) {
    let time = state.members.queries.clock.now();
    let asker = Asker {
        time,
        id,
        address: Some(state.local.address),
        relay_factor,
    };
    if state.envelope.keyring.is_strict() {
        let bytes = request.encode(&asker, &state.local.name);
        // This marks our own query as seen.
        state.members.queries.is_new(time, &bytes);
        dissemination::spread_user(state, Topic::PassedOn, &bytes);
    }
    state.effects.push(Effect::KeyRequest(asker, request));
}

/// Handles a query that is new to this member. False if it must not be passed on.
pub(crate) fn on_query(state: &mut State, query: &QueryMessage<'_>) -> bool {
    let Some(request) = KeyRequest::of(query) else {
        return true;
    };
    let is_passed_on = may_pass_on(&state.envelope.keyring, request.action);
    state.effects.push(Effect::KeyRequest(query.asker, request));
    is_passed_on
}

fn may_pass_on(keyring: &Keyring, action: KeyAction) -> bool {
    if keyring.keys.is_empty() {
        // This member has no key to lend, and a request for the list contains none.
        return action == KeyAction::List;
    }
    keyring.is_strict()
}

pub(crate) fn answer(state: &mut State, asker: Asker, answer: KeyAnswer) {
    let from = state.local.name.clone();
    if asker.address == Some(state.local.address) {
        return state.effects.push(Effect::KeyAnswer {
            id: asker.id,
            from,
            answer,
        });
    }
    let Some(to) = asker.address.filter(|to| state.allows(to.ip())) else {
        return;
    };
    let bytes = answer.encode(&asker, &from);
    dissemination::send(state, to, &[Message::User(&bytes)]);
    let living = state.nodes.iter().filter(|(_, node)| !node.is_gone());
    let mut relays: Vec<SocketAddr> = living.map(|(_, node)| node.description.address).collect();
    relays.retain(|relay| *relay != to);
    relays.order_by_cached_key(|_| state.rng.next_u32());
    for relay in relays
        .into_iter()
        .take(asker.relay_factor.min(RELAY_FACTOR_MAX).into())
    {
        dissemination::send(state, relay, &[Message::User(&relayed(to, &bytes))]);
    }
}

pub(crate) fn on_response(state: &mut State, response: &QueryResponse<'_>) {
    if let Ok(answer) = KeyAnswer::decode(response.payload) {
        let id = response.id;
        let from = response.from.into();
        state.effects.push(Effect::KeyAnswer { id, from, answer });
    }
}
