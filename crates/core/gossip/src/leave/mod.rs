//! Leaving the gossip pool. A node that just stops appears to have failed, so it leaves in stages:
//!
//! 1. `SendingIntent`: it broadcasts a leave intent, which announces that it is going on purpose.
//! 2. `SendingEnd`: it broadcasts a dead message about itself.
//! 3. `Answering`: it answers probes for a while, for nodes that have received neither message.
//!
//! If another node holds this node's name, this node sends neither message, because the pool would
//! think that the other node is leaving.

pub(crate) mod urgent;

use std::time::Duration;

use crate::broadcasts::{BroadcastId, Topic};
use crate::dissemination::{spread, spread_user};
use crate::effect::Effect;
use crate::member::MemberStatus;
use crate::state::{Stage, State};
use crate::timers::Timer;
use crate::wire::message::{Accusation, Message};
use crate::wire::serf::LeaveIntent;
use crate::{liveness, members};

/// Starts to leave the pool. Later calls have no effect.
pub(crate) fn begin(state: &mut State) {
    if !state.local.stage.is_member() {
        return;
    }
    let is_name_taken = state.local.name_holder.is_some();
    if is_name_taken {
        members::update_self(state, MemberStatus::Left);
        enter(state, Stage::Answering, Duration::ZERO);
        return;
    }
    let name = state.local.name.clone();
    let is_leaving = true;
    let time = state.members.clock.advance(is_leaving);
    let intent = LeaveIntent {
        time,
        node: &name,
        prune: false,
    };
    let id = spread_user(state, Topic::Intent, &intent.encode());
    enter(state, Stage::SendingIntent(id), state.timing.leave_timeout);
    members::on_leave_intent(state, &intent);
}

/// Moves on to the next stage of leaving if the current stage is complete or has timed out.
pub(crate) fn advance(state: &mut State) {
    let is_alone = !state.nodes.iter().any(|(_, node)| liveness::is_alive(node));
    let has_timed_out = !state.timers.is_set(&Timer::Leave);
    let is_wait_over = has_timed_out || is_alone;
    // A broadcast without an id was never queued, so there is nothing to wait for.
    let is_sent = |id: Option<BroadcastId>| id.is_none_or(|id| !state.broadcasts.contains(id));
    match state.local.stage {
        Stage::SendingIntent(id) if is_wait_over || is_sent(id) => {
            let incarnation = state.local.incarnation;
            let name = state.local.name.clone();
            let accusation = Accusation {
                incarnation,
                node: &name,
                from: &name,
            };
            let id = spread(state, &Message::Dead(accusation));
            enter(state, Stage::SendingEnd(id), state.timing.leave_timeout);
        }
        Stage::SendingEnd(id) if is_wait_over || is_sent(id) => {
            members::update_self(state, MemberStatus::Left);
            enter(state, Stage::Answering, state.timing.leave_propagate_delay);
        }
        Stage::Answering if is_wait_over => {
            state.local.stage = Stage::Left;
            state.effects.push(Effect::Left);
        }
        _ => {}
    }
}

/// Starts a stage of leaving, which times out after `time_max`.
fn enter(state: &mut State, stage: Stage, time_max: Duration) {
    state.local.stage = stage;
    state.start_timer(Timer::Leave, time_max);
}
