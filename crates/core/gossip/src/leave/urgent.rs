//! News that decides which servers Consul's agents use. Gossip needs a second or more to reach a
//! large pool, so this news also goes straight to every node.
//!
//! Consul 1.8.7 adds a member to its servers when the member's tags change, but removes one only
//! when it fails with the tags of a server. So a server that withdraws is absent for a moment: it
//! reports its own failure, and then returns with its new tags.

use std::time::Duration;

use crate::broadcasts::Topic;
use crate::dissemination::{send_to_all, spread_user};
use crate::liveness::ABSENCE;
use crate::member::{Member, MemberStatus};
use crate::state::{Absence, State};
use crate::tags::Tags;
use crate::timers::Timer;
use crate::wire::message::{Accusation, Message};
use crate::wire::serf::{JoinIntent, LeaveIntent};
use crate::{liveness, members};

/// An absent node reports its failure this often, since packets get lost.
const FAILURE_REPORTS: u8 = 4;
/// Consul's agents handle a return before a failure if both wait, so they must be well apart.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The time of a member's leave grows a little with each exchange of states. A message that is
/// this far ahead is later than any of those times.
const VOUCH_AHEAD: u64 = 1024;

/// Begins an absence, or begins it again.
pub(crate) fn reappear(state: &mut State, tags: Tags) {
    state.local.absence = Some(Absence {
        tags,
        reports_left: FAILURE_REPORTS,
    });
    continue_absence(state);
}

pub(crate) fn continue_absence(state: &mut State) {
    let absence = state
        .local
        .absence
        .take()
        .filter(|_| state.local.stage.is_member());
    let Some(Absence { tags, reports_left }) = absence else {
        return;
    };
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
    state.local.absence = Some(Absence { tags, reports_left });
    state.start_timer(Timer::Absence, REPORT_INTERVAL);
}

/// Gives this node other tags, and lets gossip spread them.
pub(crate) fn replace_tags(state: &mut State, tags: Tags) {
    state.local.tags = tags;
    state.local.incarnation = liveness::next_incarnation(state.local.incarnation);
    members::update_self(state, MemberStatus::Alive);
    liveness::announce(state);
}

/// Tells every node the tags of this one.
pub(crate) fn announce(state: &mut State) {
    if state.local.stage.is_member() && state.local.absence.is_none() {
        let alive = Message::Alive(state.local.describe()).encode();
        send_to_all(state, vec![alive]);
    }
}

/// Tells every node that another one has stopped for good. If it runs after all, it contradicts.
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
    if members::on_leave_intent(state, &intent) {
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

/// Tells every node that a living one stays. Consul's agents take a member for leaving if another
/// agent still lists its name as left, and the member itself never hears of that.
pub(crate) fn vouch_for(state: &mut State, name: &str) {
    let is_it = |member: &&Member| *member.name == *name;
    if state
        .members
        .iter()
        .find(is_it)
        .is_none_or(|member| member.status != MemberStatus::Alive)
    {
        return;
    }
    let clock = &mut state.members.clock;
    clock.observe(clock.now().saturating_add(VOUCH_AHEAD));
    let intent = JoinIntent {
        time: clock.advance(false),
        node: name,
    };
    let encoded = intent.encode();
    if members::on_join_intent(state, &intent) {
        spread_user(state, Topic::Intent, &encoded);
        send_to_all(state, vec![Message::User(&encoded).encode()]);
    }
}
