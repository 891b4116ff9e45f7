//! Urgent announcements that affect which servers Consul's agents use. Gossip needs a second or
//! more to reach a large pool, so these messages are also sent directly to every node.
//!
//! Consul 1.8.7 adds a member to its servers when the member's tags change, but removes one only
//! when it fails with the tags of a server. So a server that withdraws is absent for a moment: it
//! reports its own failure, and then returns with its new tags.

use std::time::Duration;

use crate::broadcasts::Topic;
use crate::dissemination::{send_to_all, spread_user};
use crate::liveness::ABSENCE;
use crate::member::MemberStatus;
use crate::state::{FeignedFailure, State};
use crate::tags::Tags;
use crate::timers::Timer;
use crate::wire::message::{Accusation, Message};
use crate::wire::serf::{JoinIntent, LeaveIntent};
use crate::{liveness, members};

/// How many times an absent node reports its own failure, since packets can be lost.
const FAILURE_REPORTS: u8 = 4;
/// The pause after each failure report. If a failure and a rejoin are both waiting to be processed,
/// Consul's agents handle the rejoin first, so the two must arrive well apart.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// How far `vouch_for` advances the Lamport clock. The recorded time of a member's leave grows a
/// little with each push/pull exchange, and the join intent must be later than all those times.
const VOUCH_AHEAD: u64 = 1024;

/// Starts or restarts an absence: this node reports its own failure a few times, and then returns
/// with `tags`.
pub(crate) fn reappear(state: &mut State, tags: Tags) {
    state.local.absence = Some(FeignedFailure {
        tags,
        reports_left: FAILURE_REPORTS,
    });
    continue_absence(state);
}

/// Sends the next failure report of an absence, or ends the absence after the last report.
pub(crate) fn continue_absence(state: &mut State) {
    let Some(FeignedFailure { tags, reports_left }) = state.local.absence.take() else {
        return;
    };
    if !state.local.stage.is_member() {
        return;
    }
    let Some(reports_left) = reports_left.checked_sub(1) else {
        replace_tags(state, tags);
        return announce(state);
    };
    let incarnation = state.local.incarnation;
    let name = state.local.name.clone();
    let failure = Message::Dead(Accusation {
        incarnation,
        node: &name,
        from: ABSENCE,
    });
    send_to_all(state, vec![failure.encode()]);
    state.local.absence = Some(FeignedFailure { tags, reports_left });
    state.start_timer(Timer::Absence, REPORT_INTERVAL);
}

/// Replaces the tags of this node, and broadcasts the change.
pub(crate) fn replace_tags(state: &mut State, tags: Tags) {
    state.local.tags = tags;
    state.local.incarnation = liveness::next_incarnation(state.local.incarnation);
    members::update_self(state, MemberStatus::Alive);
    liveness::announce(state);
}

/// Sends this node's alive message, which contains its tags, directly to every node.
pub(crate) fn announce(state: &mut State) {
    if state.local.stage.is_member() && state.local.absence.is_none() {
        let alive = Message::Alive(state.local.describe()).encode();
        send_to_all(state, vec![alive]);
    }
}

/// Tells every node that the member `name` has stopped permanently. If that member is in fact still
/// running, it refutes the report.
pub(crate) fn report_stopped(state: &mut State, name: &str) {
    let from = state.local.name.clone();
    if *name == *from {
        return;
    }
    let time = state.members.clock.advance(true);
    let intent = LeaveIntent {
        time,
        node: name,
        prune: false,
    };
    let encoded = intent.encode();
    let mut messages = vec![Message::User(&encoded).encode()];
    let is_new = members::on_leave_intent(state, &intent);
    if is_new {
        spread_user(state, Topic::Intent, &encoded);
    }
    if let Some(incarnation) = state.nodes.get(name).map(|node| node.incarnation) {
        let accusation = Accusation {
            incarnation,
            node: name,
            from: &from,
        };
        liveness::on_dead(state, &accusation);
        messages.push(Message::Dead(accusation).encode());
    }
    send_to_all(state, messages);
}

/// Sends every node a join intent on behalf of the live member `name`. Consul's agents treat a
/// member as leaving if another agent still lists its name as left, and the member itself never
/// hears about that, so it cannot refute it.
pub(crate) fn vouch_for(state: &mut State, name: &str) {
    let member = state.members.iter().find(|member| *member.name == *name);
    if member.is_none_or(|member| member.status != MemberStatus::Alive) {
        return;
    }
    let clock = &mut state.members.clock;
    clock.observe(clock.now().saturating_add(VOUCH_AHEAD));
    let intent = JoinIntent {
        time: clock.advance(false),
        node: name,
    };
    let encoded = intent.encode();
    let is_new = members::on_join_intent(state, &intent);
    if is_new {
        spread_user(state, Topic::Intent, &encoded);
        send_to_all(state, vec![Message::User(&encoded).encode()]);
    }
}
