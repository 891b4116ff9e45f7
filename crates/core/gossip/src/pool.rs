//! The pool: takes inputs and the time, returns effects. It detects failures by timeouts, so a
//! process that was paused would blame others for answers that it has not read yet. The pool
//! therefore keeps its own clock, which leaves out the times when the process did not run.

use std::net::SocketAddr;
use std::time::Duration;

use tribune_ordering::Order;

use crate::broadcasts::Topic;
use crate::config::{ConfigError, PoolConfig};
use crate::effect::{Effect, ExchangeId, JoinId, Notice};
use crate::keyring::Keyring;
use crate::leave::urgent;
use crate::member::{Member, NodeDescription, NodeName};
use crate::nodes::below;
use crate::state::State;
use crate::tags::Tags;
use crate::timers::Timer;
use crate::wire::coordinate::Coordinate;
use crate::wire::message::Message;
use crate::wire::query::{Asker, KeyAnswer, KeyRequest};
use crate::wire::serf::LeaveIntent;
use crate::wire::{WireError, message, packet};
use crate::{dissemination, exchanges, key_queries, leave, liveness, members, messages, probes};

/// This node's part in a pool.
#[derive(Debug)]
pub struct Pool {
    pub(crate) state: State,
    /// The sum of all times when this process did not run.
    paused: Duration,
    /// The last timer that was put off because of such a time.
    put_off: Duration,
}

/// What happens to a pool.
#[derive(Debug)]
pub enum Input {
    /// Nothing: a deadline may have passed.
    Tick,
    /// A UDP packet.
    Packet {
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    /// A whole message on a TCP connection that another node opened. [`Effect::Answer`] follows in
    /// the same step.
    Request {
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    /// The answer to [`Effect::OpenStream`], or why there is none.
    Reply(ExchangeId, Result<Vec<u8>, String>),
    /// Contacts these nodes. [`Effect::Joined`] has the result.
    Join(JoinId, Vec<SocketAddr>),
    /// Leaves the pool. [`Effect::Left`] follows; then the process can end.
    Leave,
    /// Removes a failed member, from the list too if `prune`. A living one contradicts.
    ForceLeave {
        name: String,
        prune: bool,
    },
    /// Lists a member from before a restart as failed, until it is heard from.
    Recall(NodeName, SocketAddr, Tags),
    /// Takes a recalled member off this node's list, unless it has been heard from.
    Forget(NodeName),
    /// Replaces the tags of this node.
    SetTags(Tags),
    /// The same, and tells every member at once.
    AnnounceTags(Tags),
    /// The same, after Consul's agents have seen this node fail. It takes 0.4 s.
    Reappear(Tags),
    /// Tells every member at once that this one has stopped for good.
    Stopped(NodeName),
    /// Tells every member that this one, which may have left before, is here to stay.
    Returned(NodeName),
    /// Sends an event to all other members, of at most [`EVENT_BYTES_MAX`].
    /// [`Effect::EventSent`] follows in the same step.
    ///
    /// [`EVENT_BYTES_MAX`]: crate::EVENT_BYTES_MAX
    SendEvent {
        name: String,
        payload: Vec<u8>,
    },
    SetKeyring(Keyring),
    /// Sends a request to all members. Each [`Effect::KeyAnswer`] to it has this id.
    AskKeys {
        id: u32,
        request: KeyRequest,
        relay_factor: u8,
    },
    /// Answers [`Effect::KeyRequest`].
    AnswerKeys(Asker, KeyAnswer),
}

impl Pool {
    /// A pool with only this node. `now` is the time since any fixed point. The seed must be
    /// random: encryption needs numbers that no other node uses.
    ///
    /// # Errors
    /// If the name, the label or the address cannot be used.
    pub fn new(config: PoolConfig, now: Duration, seed: [u8; 32]) -> Result<Pool, ConfigError> {
        config.check()?;
        let mut state = State::new(config, seed);
        let interval = state.timing.probe_interval;
        let part = f64::from(u8::try_from(below(&mut state.rng, 256)).unwrap_or_default()) / 256.0;
        state.start_timer(Timer::Probe, interval.mul_f64(part));
        let first_push_pull = exchanges::first_push_pull(&mut state);
        state.start_timer(Timer::PushPull, first_push_pull);
        state.start_timer(Timer::Reconnect, state.timing.reconnect_interval);
        state.start_timer(Timer::Reap, state.timing.reconnect_interval);
        liveness::announce(&mut state);
        Ok(Pool {
            state,
            paused: now,
            put_off: Duration::ZERO,
        })
    }

    /// The time of the next [`Input::Tick`], unless another input comes first.
    pub fn next_deadline(&self) -> Duration {
        self.state
            .timers
            .next()
            .unwrap_or(Duration::MAX)
            .saturating_add(self.paused)
    }

    /// All members in the order of their names, with this node and those that have ended.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.state.members.iter()
    }

    /// The name of this node.
    pub fn name(&self) -> &NodeName {
        &self.state.local.name
    }

    /// The coordinate of this node, or the last one that another node has answered a probe with.
    pub fn coordinate(&self, node: &str) -> Option<Coordinate> {
        let coordinates = &self.state.probes.coordinates;
        if *node == **self.name() {
            Some(coordinates.own)
        } else {
            coordinates.of(node).copied()
        }
    }

    /// Handles an input that arrived at `now` and returns the effects. `now` never goes back.
    pub fn step(&mut self, now: Duration, input: Input) -> Vec<Effect> {
        self.advance_clock(now);
        let state = &mut self.state;
        match input {
            Input::Request { from, bytes } => {
                let answer = if state.allows(from.ip()) {
                    exchanges::on_request(state, from, &bytes)
                } else {
                    Some(exchanges::refuse_address(state, from.ip()))
                };
                state.effects.push(Effect::Answer(answer));
            }
            Input::Packet { from, .. } if !state.allows(from.ip()) => {}
            Input::Packet { from, bytes } => on_packet(state, from, &bytes),
            Input::Reply(id, reply) => {
                exchanges::on_reply(state, id, reply.as_deref().map_err(Clone::clone));
            }
            Input::Join(id, addresses) => exchanges::join(state, id, addresses),
            Input::Leave => leave::begin(state),
            Input::ForceLeave { name, prune } => force_leave(state, &name, prune),
            Input::Recall(name, address, tags) => {
                let description = NodeDescription {
                    name,
                    address,
                    tags,
                    ..state.local.description()
                };
                members::recall(state, description);
            }
            Input::Forget(name) => members::forget(state, &name),
            Input::SetTags(tags) => set_tags(state, tags),
            Input::AnnounceTags(tags) => {
                set_tags(state, tags);
                urgent::announce(state);
            }
            Input::Reappear(tags) => urgent::reappear(state, tags),
            Input::Returned(name) => urgent::vouch_for(state, &name),
            Input::Stopped(name) => urgent::report_stopped(state, &name),
            Input::SendEvent { name, payload } => messages::send_event(state, &name, &payload),
            Input::SetKeyring(keyring) => state.envelope.keyring = keyring,
            Input::AskKeys {
                id,
                request,
                relay_factor,
            } => {
                key_queries::ask(state, id, request, relay_factor);
            }
            Input::AnswerKeys(asker, answer) => key_queries::answer(state, asker, answer),
            Input::Tick => {}
        }
        while let Some(timer) = state.timers.pop_due(state.now) {
            on_timer(state, timer);
        }
        leave::advance(state);
        dissemination::schedule(state);
        std::mem::take(&mut state.effects)
    }

    /// Times when this process did not run do not count: other nodes may have answered meanwhile,
    /// and their packets still wait. So a stopped process or a loaded machine does not declare the
    /// rest of the pool dead.
    fn advance_clock(&mut self, now: Duration) {
        let late = now.saturating_sub(self.next_deadline());
        if late > LATE_MAX {
            self.paused += late;
            let timer = self.state.timers.next().unwrap_or_default();
            if timer > self.put_off {
                // Until the packets that waited are read. Only once for each timer: a machine that
                // is always late must notice failures too.
                self.paused += self.state.timing.probe_timeout;
                self.put_off = timer;
            }
        }
        if late > PAUSE_NOTICED {
            self.state.notice(Notice::Paused(late));
        }
        self.state.now = self.state.now.max(now.saturating_sub(self.paused));
    }
}

fn on_timer(state: &mut State, timer: Timer) {
    match timer {
        Timer::Probe => probes::on_due(state),
        Timer::ProbeTimeout => probes::on_timeout(state),
        Timer::ProbeEnd => probes::on_end(state),
        Timer::ForwardedProbe(sequence) => probes::on_forwarded_timeout(state, sequence),
        Timer::Suspicion(name) => liveness::on_suspicion_over(state, &name),
        Timer::Gossip => dissemination::on_due(state),
        Timer::PushPull => exchanges::on_push_pull_due(state),
        Timer::Reconnect => {
            if let Some(address) = members::on_reconnect_due(state) {
                exchanges::reconnect(state, address);
            }
        }
        Timer::Reap => {
            members::on_reap_due(state);
            state
                .probes
                .coordinates
                .retain(|name| state.nodes.get(name).is_some());
        }
        // `leave::advance` sees that it is no longer set.
        Timer::Leave => {}
        Timer::Absence => urgent::continue_absence(state),
    }
}

fn on_packet(state: &mut State, from: SocketAddr, bytes: &[u8]) {
    match read_packet(state, from, bytes) {
        // Others still know this node from before a restart: it asks for the rest of the pool.
        Ok(()) if exchanges::needs_pool(state) => exchanges::reconnect(state, from),
        Ok(()) => {}
        Err(error) => state.notice(Notice::Refused { from, error }),
    }
}

/// Handles all messages that can be read, and returns the first error.
fn read_packet(state: &mut State, from: SocketAddr, bytes: &[u8]) -> Result<(), WireError> {
    let packet = state.envelope.open_packet(bytes)?.into_owned();
    let mut parts = packet::split(&packet)?;
    // A ping comes last, so that its answer contradicts the claims before it.
    parts.order_by_key(|part| message::is_ping(part));
    let mut result = Ok(());
    for part in parts {
        result = result.and(on_message(state, from, part));
    }
    result
}

fn on_message(state: &mut State, from: SocketAddr, bytes: &[u8]) -> Result<(), WireError> {
    match Message::decode(bytes)? {
        Message::Ping(ping) => probes::on_ping(state, from, &ping),
        Message::IndirectPing(request) => probes::on_indirect_ping(state, from, &request),
        Message::Ack(sequence, payload) => probes::on_ack(state, sequence, payload),
        Message::Nack(sequence) => probes::on_nack(state, sequence),
        Message::Suspect(accusation) => liveness::on_suspect(state, &accusation),
        Message::Alive(alive) => liveness::on_alive(state, &alive, Topic::Liveness),
        Message::Dead(accusation) => liveness::on_dead(state, &accusation),
        Message::User(bytes) => messages::on_message(state, bytes)?,
    }
    Ok(())
}

fn force_leave(state: &mut State, name: &str, prune: bool) {
    let time = state.members.clock.advance(true);
    let intent = LeaveIntent {
        time,
        node: name,
        prune,
    };
    if members::on_leave_intent(state, &intent) {
        dissemination::spread_user(state, Topic::Intent, &intent.encode());
    }
}

fn set_tags(state: &mut State, tags: Tags) {
    if let Some(absence) = &mut state.local.absence {
        absence.tags = tags;
    } else if state.local.tags != tags && state.local.stage.is_member() {
        urgent::replace_tags(state, tags);
    }
}

/// A deadline that is missed by more means that this process did not run.
const LATE_MAX: Duration = Duration::from_millis(100);
/// A shorter pause is usual on a loaded machine.
const PAUSE_NOTICED: Duration = Duration::from_secs(1);
