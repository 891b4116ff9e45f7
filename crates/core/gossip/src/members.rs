//! The members as operators see them: serf's layer above the nodes.
//!
//! A member that has ended stays listed, as failed or left, until it is reaped. Before a node
//! leaves it sends an intent, so that its silence is not taken for a failure. Intents carry the
//! time of a Lamport clock: of two about a member, the later one counts.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tribune_ordering::Order;
use tribune_sorted::{SortedMap, SortedSet};

use crate::broadcasts::Topic;
use crate::config::is_name;
use crate::dissemination::spread_user;
use crate::effect::Effect;
use crate::member::{Member, MemberEvent, MemberStatus, NodeDescription, NodeName};
use crate::nodes::{Node, below};
use crate::state::{Local, State};
use crate::timers::Timer;
use crate::wire::WireError;
use crate::wire::serf::{JoinIntent, LamportTime, LeaveIntent, SerfState};
use crate::wire::stream::NODES_MAX;

#[derive(Debug)]
pub(crate) struct Members {
    listed: SortedMap<NodeName, ListedMember>,
    /// When each of the listed members that have failed or left did so.
    ended: SortedMap<NodeName, Duration>,
    /// The last intents about nodes that are not known yet.
    early_intents: SortedMap<NodeName, EarlyIntent>,
    pub clock: LamportClock,
    pub events: PassedOn,
    pub queries: PassedOn,
}

#[derive(Clone, Debug)]
struct ListedMember {
    member: Member,
    /// The time of the last intent about it.
    status_time: LamportTime,
    /// It vanishes as soon as it has ended.
    is_pruned: bool,
    /// Only the time before a restart says that it exists.
    is_recalled: bool,
}

#[derive(Clone, Copy, Debug)]
struct EarlyIntent {
    time: LamportTime,
    is_leaving: bool,
    received_at: Duration,
}

/// Counts events of the pool. A later event has a larger time on every node that knows the earlier.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LamportClock(LamportTime);

impl LamportClock {
    pub fn observe(&mut self, time: LamportTime) {
        self.0 = self.0.max(time.saturating_add(1));
    }

    pub fn now(&self) -> LamportTime {
        self.0
    }

    /// # Errors
    /// If no member can be this far ahead. Such a time would end the order of all later ones.
    pub fn check(&self, time: LamportTime) -> Result<(), WireError> {
        let is_possible = time <= self.0.saturating_add(AHEAD_MAX);
        is_possible
            .then_some(())
            .ok_or(WireError::Malformed("a time far in the future"))
    }

    /// The time for a new intent. It is odd to leave and even to join, so that of two intents about
    /// a member one is always later, even if two nodes send them at the same time.
    pub fn advance(&mut self, is_leaving: bool) -> LamportTime {
        let is_odd = self.0 % 2 == 1;
        let time = self.0.saturating_add(u64::from(is_odd != is_leaving));
        self.observe(time);
        time
    }
}

impl Default for LamportClock {
    fn default() -> Self {
        Self(1)
    }
}

/// The events, or the queries, that were passed on, to recognise them when they come again.
#[derive(Debug, Default)]
pub(crate) struct PassedOn {
    pub clock: LamportClock,
    /// Times with hashes of the messages.
    known: SortedSet<(LamportTime, u64)>,
}

impl PassedOn {
    /// True the first time. An old message counts as known, since it may have been forgotten.
    pub fn is_new(&mut self, time: LamportTime, bytes: &[u8]) -> bool {
        self.clock.observe(time);
        let mut hasher = DefaultHasher::new();
        bytes.hash(&mut hasher);
        let message = (time, hasher.finish());
        let is_recent = time.saturating_add(AGE_MAX) >= self.clock.now();
        let is_new = is_recent && self.known.insert(message);
        let forgotten = if self.known.len() > KNOWN_MAX {
            self.known.pop_first()
        } else {
            None
        };
        is_new && forgotten != Some(message)
    }
}

impl Members {
    pub fn new(local: &Local) -> Self {
        let description = Arc::new(local.description());
        let member = Member {
            description,
            status: MemberStatus::Alive,
        };
        let mut listed = SortedMap::new();
        listed.insert(local.name.clone(), ListedMember::new(member, 0));
        let ended = SortedMap::new();
        let early_intents = SortedMap::new();
        let clock = LamportClock::default();
        let mut events = PassedOn::default();
        let queries = PassedOn::default();
        // As in Consul, the first event of a user has the time 2.
        events.clock.observe(1);
        Self {
            listed,
            ended,
            early_intents,
            clock,
            events,
            queries,
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.listed.values().map(|listed| &listed.member)
    }

    pub fn has_left(&self, name: &str) -> bool {
        self.listed
            .get(name)
            .is_some_and(|listed| listed.member.status == MemberStatus::Left)
    }

    /// The state for a push/pull exchange, without the names that do not fit.
    pub fn describe(&self) -> SerfState<'_> {
        let mut free = NAMES_BYTES_MAX;
        let mut fits = |name: &str| {
            free = free.saturating_sub(name.len() + NAME_BYTES);
            free > 0
        };
        let times = self
            .listed
            .iter()
            .map(|(name, listed)| (&**name, listed.status_time));
        let status_times = times.take_while(|(name, _)| fits(name)).collect();
        let left = self
            .iter()
            .filter(|member| member.status == MemberStatus::Left);
        let left = left
            .map(|member| &*member.name)
            .take_while(|name| fits(name))
            .collect();
        SerfState {
            time: self.clock.now(),
            event_time: self.events.clock.now(),
            query_time: self.queries.clock.now(),
            status_times,
            left,
        }
    }

    /// Remembers an intent about an unknown node if it is newer than the last one. True if so: what
    /// is not remembered would seem new each time.
    fn remember(&mut self, name: &str, intent: EarlyIntent) -> bool {
        let is_wanted = match self.early_intents.get(name) {
            Some(old) => old.time < intent.time,
            None => is_name(name) && self.early_intents.len() < EARLY_INTENTS_MAX,
        };
        if is_wanted {
            self.early_intents.insert(name.into(), intent);
        }
        is_wanted
    }
}

#[cfg(test)]
impl Members {
    /// Takes over all members that another node lists, except that one itself.
    pub fn copy(&mut self, other: &Members, other_name: &str) {
        let listed = other
            .listed
            .iter()
            .filter(|(name, _)| ***name != *other_name);
        self.listed = listed
            .map(|(name, listed)| (name.clone(), listed.clone()))
            .collect();
    }
}

impl ListedMember {
    fn new(member: Member, status_time: LamportTime) -> Self {
        Self {
            member,
            status_time,
            is_pruned: false,
            is_recalled: false,
        }
    }
}

/// A node is alive, perhaps with new tags.
pub(crate) fn on_alive(state: &mut State, name: &NodeName) {
    let Some(node) = state.nodes.get(name) else {
        return;
    };
    let description = node.description.clone();
    let status = MemberStatus::Alive;
    let mut member = Member {
        description,
        status,
    };
    let event = match state.members.listed.get_mut(name) {
        Some(listed) => {
            let has_ended = state.members.ended.remove(name).is_some();
            if !has_ended {
                member.status = listed.member.status;
            }
            let event = if has_ended {
                MemberEvent::Joined
            } else {
                MemberEvent::Updated
            };
            if !has_ended && listed.member == member {
                return;
            }
            listed.member = member.clone();
            listed.is_recalled = false;
            event
        }
        None => {
            let intent = state.members.early_intents.remove(name);
            if intent.is_some_and(|intent| intent.is_leaving) {
                member.status = MemberStatus::Leaving;
            }
            let time = intent.map_or(0, |intent| intent.time);
            make_room(state);
            state
                .members
                .listed
                .insert(name.clone(), ListedMember::new(member.clone(), time));
            MemberEvent::Joined
        }
    };
    state.effects.push(Effect::Member(event, member));
}

/// Lists a member from before a restart as failed, unless it is known.
pub(crate) fn recall(state: &mut State, description: NodeDescription) {
    let name = description.name.clone();
    if is_name(&name) && !state.members.listed.contains_key(&name) {
        make_room(state);
        let member = Member {
            description: description.into(),
            status: MemberStatus::Failed,
        };
        state.members.ended.insert(name.clone(), state.now);
        let listed = ListedMember {
            is_recalled: true,
            ..ListedMember::new(member.clone(), 0)
        };
        state.members.listed.insert(name, listed);
        state
            .effects
            .push(Effect::Member(MemberEvent::Updated, member));
    }
}

/// Undoes [`recall`], unless the member has been alive since.
pub(crate) fn forget(state: &mut State, name: &str) {
    if state
        .members
        .listed
        .get(name)
        .is_some_and(|listed| listed.is_recalled)
    {
        remove(state, name);
    }
}

/// A node has failed or left.
pub(crate) fn on_gone(state: &mut State, name: &str, has_left: bool) {
    let Some(listed) = state.members.listed.get_mut(name) else {
        return;
    };
    let has_left = has_left || listed.member.status == MemberStatus::Leaving;
    if !has_ended(&listed.member) {
        let status = if has_left {
            MemberStatus::Left
        } else {
            MemberStatus::Failed
        };
        state
            .members
            .ended
            .insert(listed.member.name.clone(), state.now);
        set_status(state, name, status);
        remove_pruned(state, name);
    }
}

/// A member leaves, or an operator removes it. True if other nodes have to know.
pub(crate) fn on_leave_intent(state: &mut State, intent: &LeaveIntent<'_>) -> bool {
    let time = intent.time;
    state.members.clock.observe(time);
    let Some(listed) = state.members.listed.get_mut(intent.node) else {
        let early = EarlyIntent {
            time,
            is_leaving: true,
            received_at: state.now,
        };
        return state.members.remember(intent.node, early);
    };
    if *intent.node == *state.local.name && state.local.stage.is_member() {
        // Another intent may have the time of this node's last one. Some nodes know only that.
        if time >= listed.status_time {
            spread_join_intent(state);
        }
        return false;
    }
    if time <= listed.status_time {
        return false;
    }
    listed.status_time = time;
    listed.is_pruned |= intent.prune;
    match listed.member.status {
        MemberStatus::Alive => set_status(state, intent.node, MemberStatus::Leaving),
        MemberStatus::Failed => set_status(state, intent.node, MemberStatus::Left),
        MemberStatus::Leaving | MemberStatus::Left => {}
    }
    remove_pruned(state, intent.node);
    true
}

/// A member has joined. True if other nodes have to know.
pub(crate) fn on_join_intent(state: &mut State, intent: &JoinIntent<'_>) -> bool {
    let time = intent.time;
    state.members.clock.observe(time);
    let Some(listed) = state.members.listed.get_mut(intent.node) else {
        let early = EarlyIntent {
            time,
            is_leaving: false,
            received_at: state.now,
        };
        return state.members.remember(intent.node, early);
    };
    if time <= listed.status_time {
        return false;
    }
    if *intent.node == *state.local.name && state.local.stage.is_member() {
        // Not of this process. Others may know a later intent to leave, so this one must be newer.
        spread_join_intent(state);
        return false;
    }
    listed.status_time = time;
    if listed.member.status == MemberStatus::Leaving {
        listed.is_pruned = false;
        set_status(state, intent.node, MemberStatus::Alive);
    }
    true
}

/// Says that this node is here to stay.
pub(crate) fn spread_join_intent(state: &mut State) {
    let time = state.members.clock.advance(false);
    let name = state.local.name.clone();
    if let Some(listed) = state.members.listed.get_mut(&name) {
        listed.status_time = time;
    }
    spread_user(
        state,
        Topic::Intent,
        &JoinIntent { time, node: &name }.encode(),
    );
}

/// Takes over what another member knows. Its intents count as if they had just arrived.
///
/// # Errors
/// If one of its times is impossible. Then nothing changes.
pub(crate) fn merge(state: &mut State, other: &SerfState<'_>) -> Result<(), WireError> {
    state.members.clock.check(other.time)?;
    state.members.events.clock.check(other.event_time)?;
    state.members.queries.clock.check(other.query_time)?;
    for (_, time) in &other.status_times {
        state.members.clock.check(*time)?;
    }
    let observe =
        |clock: &mut LamportClock, time: LamportTime| clock.observe(time.saturating_sub(1));
    observe(&mut state.members.clock, other.time);
    observe(&mut state.members.events.clock, other.event_time);
    observe(&mut state.members.queries.clock, other.query_time);
    let left: SortedSet<&str> = other.left.iter().copied().collect();
    for &(node, time) in &other.status_times {
        if !left.contains(node) {
            on_join_intent(state, &JoinIntent { time, node });
        } else if state.nodes.get(node).is_none_or(Node::is_gone) {
            // Later than the intent that made it leave, since that one may be known.
            let time = time.saturating_add(2);
            // If a member that this node has never seen appears, it has returned.
            if state.members.listed.contains_key(node) {
                on_leave_intent(
                    state,
                    &LeaveIntent {
                        time,
                        node,
                        prune: false,
                    },
                );
            }
        }
    }
    Ok(())
}

/// Follows a change of this node's own tags or status.
pub(crate) fn update_self(state: &mut State, status: MemberStatus) {
    let Some(listed) = state.members.listed.get_mut(&state.local.name) else {
        return;
    };
    listed.member = Member {
        description: Arc::new(state.local.description()),
        status,
    };
    state
        .effects
        .push(Effect::Member(MemberEvent::Updated, listed.member.clone()));
}

/// Removes nodes and members that ended long ago, and old intents.
pub(crate) fn on_reap_due(state: &mut State) {
    state.start_timer(Timer::Reap, REAP_INTERVAL);
    let now = state.now;
    for name in state
        .nodes
        .forget_gone(now.saturating_sub(state.timing.gossip_to_the_dead))
    {
        state.broadcasts.forget(&name);
    }
    state
        .members
        .early_intents
        .retain(|_, intent| now < intent.received_at + EARLY_INTENT_AGE_MAX);
    let failed_for = state.timing.reconnect_timeout;
    let left_for = state.timing.tombstone_timeout;
    reap(state, |member, ended_at| {
        let has_left = member.status == MemberStatus::Left;
        now >= ended_at + if has_left { left_for } else { failed_for }
    });
}

/// If the list is full, removes a part of the members that ended first.
fn make_room(state: &mut State) {
    if state.members.listed.len() >= LISTED_MAX {
        let mut times: Vec<Duration> = state.members.ended.values().copied().collect();
        times.order();
        let last = times.get(times.len() / 4).copied().unwrap_or_default();
        reap(state, |_, ended_at| ended_at <= last);
    }
}

/// Removes the members that have ended and satisfy a condition.
fn reap(state: &mut State, is_over: impl Fn(&Member, Duration) -> bool) {
    let Members { listed, ended, .. } = &state.members;
    let over = ended.iter().filter(|(name, ended_at)| {
        listed
            .get(*name)
            .is_some_and(|listed| is_over(&listed.member, **ended_at))
    });
    let over: Vec<NodeName> = over.map(|(name, _)| name.clone()).collect();
    over.iter().for_each(|name| remove(state, name));
}

fn remove(state: &mut State, name: &str) {
    state.members.ended.remove(name);
    if let Some(listed) = state.members.listed.remove(name) {
        state
            .effects
            .push(Effect::Member(MemberEvent::Reaped, listed.member));
    }
}

/// A node that sees no other one alive may be cut off itself: it soon tries them again.
pub(crate) fn schedule_reconnect(state: &mut State) {
    let since = state.now.saturating_sub(CUT_OFF_TIME_MAX);
    let is_cut_off = state.nodes.present() == 0
        && state
            .members
            .ended
            .values()
            .any(|ended_at| *ended_at >= since);
    let interval = state.timing.reconnect_interval;
    let after = if is_cut_off {
        interval.min(CUT_OFF_INTERVAL)
    } else {
        interval
    };
    state.start_timer(Timer::Reconnect, after);
}

/// How often the whole pool tries each failed member, on average. With one attempt, a server that
/// lost its disk and knows no address would stay alone through every third interval.
const RECONNECTS_PER_INTERVAL: usize = 4;

/// Picks a failed member to try again. The larger the pool, the less often each node does it.
pub(crate) fn on_reconnect_due(state: &mut State) -> Option<SocketAddr> {
    schedule_reconnect(state);
    let Members { listed, ended, .. } = &state.members;
    let ended = ended
        .keys()
        .filter_map(|name| Some(&listed.get(name)?.member));
    let failed: Vec<_> = ended
        .filter(|member| member.status == MemberStatus::Failed)
        .collect();
    if below(&mut state.rng, state.nodes.present() + 1) >= RECONNECTS_PER_INTERVAL * failed.len() {
        return None;
    }
    failed
        .get(below(&mut state.rng, failed.len()))
        .map(|member| member.address)
}

fn set_status(state: &mut State, name: &str, status: MemberStatus) {
    let Some(listed) = state.members.listed.get_mut(name) else {
        return;
    };
    listed.member.status = status;
    let event = match status {
        MemberStatus::Failed => MemberEvent::Failed,
        MemberStatus::Left => MemberEvent::Left,
        MemberStatus::Alive | MemberStatus::Leaving => MemberEvent::Updated,
    };
    state
        .effects
        .push(Effect::Member(event, listed.member.clone()));
}

fn remove_pruned(state: &mut State, name: &str) {
    let is_over = |listed: &ListedMember| listed.is_pruned && has_ended(&listed.member);
    if state.members.listed.get(name).is_some_and(is_over) {
        remove(state, name);
    }
}

fn has_ended(member: &Member) -> bool {
    matches!(member.status, MemberStatus::Failed | MemberStatus::Left)
}

/// How often a node that is cut off tries the others, and for how long after their failure.
const CUT_OFF_INTERVAL: Duration = Duration::from_secs(1);
const CUT_OFF_TIME_MAX: Duration = Duration::from_secs(60);
const REAP_INTERVAL: Duration = Duration::from_secs(15);
/// A node is known a few seconds after the first intent about it.
const EARLY_INTENT_AGE_MAX: Duration = Duration::from_secs(300);
const EARLY_INTENTS_MAX: usize = 4096;
const NAMES_BYTES_MAX: usize = 5 << 20;
/// The length of a name and the time of an intent.
const NAME_BYTES: usize = 12;
/// All nodes, and as many that ended in the last days.
const LISTED_MAX: usize = 2 * NODES_MAX;

/// The ages in events that agents of serf remember.
const AGE_MAX: u64 = 512;

const KNOWN_MAX: usize = 4096;

/// The events of centuries.
const AHEAD_MAX: u64 = 1 << 32;
