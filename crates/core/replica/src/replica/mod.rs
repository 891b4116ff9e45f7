//! The replica of a server, behind one function: [`Replica::step`].
//!
//! A server does four things, and each has a part: it keeps the replicated log, it knows the other
//! servers, it holds its clients' requests until the leader has answered, and it may lead. This
//! file passes each input to its part, and puts the effects in order. The modules that take the
//! whole `ReplicaState` have the decisions that need several parts.
//! Invariant: a step publishes its state before it answers a client or tells another server.

mod autopilot;
mod cluster;
mod early_requests;
mod leader_work;
mod leadership;
mod log;
mod members;
mod no_leader;
mod open_requests;
mod outbox;
pub mod recovery;
mod role;
mod snapshots;
mod state;
mod succession;
#[cfg(test)]
mod tests;
mod transfer;
mod write_delays;

use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_state::View;
use tribune_storage::{HardState, LogEntry, LogEvent};

use self::leadership::Leadership;
use self::log::ReplicatedLog;
use self::open_requests::{OpenRequests, answer_clients};
use self::outbox::Outbox;
use self::state::ReplicaState;
use crate::clock::{Clock, ClockSkew};
use crate::config::ReplicaConfig;
use crate::consensus::lease::Lease;
use crate::consensus::members::Members;
use crate::consensus::message::MessageKind;
use crate::consensus::reads::Reads;
use crate::effect::{Effect, Notice, Role, StateUpdate};
use crate::fatal::Fatal;
use crate::foreign_servers::Refusal;
use crate::forwarding::Forwarding;
use crate::input::{Input, Proposal, RestoredState};
use crate::leader::Leader;
use crate::leader::admission::Admission;
use crate::leader::disk_space::DiskSpace;
use crate::leader::writes::Writes;
use crate::membership::Membership;
use crate::message::{Hello, MessageBody, ServerMessage};
use crate::request_types::LeaderWork;

/// The replica of one server.
pub struct Replica {
    pub(crate) state: ReplicaState,
    is_stopped: bool,
}

impl Replica {
    /// Starts with the state of the last snapshot and the log after it. Applies the entries that
    /// are known to be committed.
    ///
    /// # Errors
    /// If an entry cannot be applied, or the `raft` crate rejects the recovered data.
    pub fn new(
        config: ReplicaConfig,
        now: Duration,
        restored: RestoredState,
        hard_state: HardState,
        entries: Vec<LogEntry>,
    ) -> Result<Replica, Fatal> {
        let mut entropy = ChaCha12Rng::seed_from_u64(config.seed);
        let log = ReplicatedLog::restore(&config, restored, hard_state, entries, &mut entropy)?;
        let clock = Clock::new(now, config.raft_multiplier);
        let process = entropy.next_u64();
        let reads = Reads::new(entropy.next_u64());
        let early = early_requests::EarlyRequests::default();
        let hello = config.hello.clone().map(|hello| Hello { process, ..hello });
        let writes = Writes::new(Admission::new(entropy, config.wall_ms, config.acl.clone()));
        let mut leader = Leader::new(writes);
        leader.pool.doubts_catalog = config.was_down_long;
        let state = ReplicaState {
            log,
            membership: Membership::new(hello),
            requests: OpenRequests {
                forwarding: Forwarding::new(process),
                reads,
                early,
            },
            leadership: Leadership::new(leader, Lease::new(clock.election_timeout())),
            clock,
            clock_skew: ClockSkew::default(),
            role: Role::default(),
            outbox: Outbox::default(),
            config,
        };
        Ok(Replica {
            state,
            is_stopped: false,
        })
    }

    /// Starts with an empty state, for a server that keeps everything in memory.
    ///
    /// # Errors
    /// If the `raft` crate rejects the configuration.
    pub fn in_memory(config: ReplicaConfig, now: Duration) -> Result<Replica, Fatal> {
        Replica::new(
            config,
            now,
            RestoredState::default(),
            HardState::default(),
            Vec::new(),
        )
    }

    /// A random id of this start of the server.
    pub fn process_id(&self) -> u64 {
        self.state.requests.forwarding.process()
    }

    /// The newest state.
    pub fn view(&self) -> &View {
        self.state.log.view()
    }

    /// The members of the cluster, as this server knows them.
    pub fn members(&self) -> &Members {
        self.state.log.consensus.members()
    }

    /// The maximum time to wait for inputs before the next step.
    pub fn wait_max(&self, now: Duration) -> Duration {
        self.state.clock.until_tick(now)
    }

    /// Processes the inputs since the last step and returns the effects, to be carried out in
    /// order. `now` is the time since the node started. Read it after collecting the inputs.
    /// `wall_ms` is the wall time in milliseconds since 1970.
    pub fn step(
        &mut self,
        now: Duration,
        wall_ms: u64,
        inputs: impl IntoIterator<Item = Input>,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        if self.is_stopped {
            return effects;
        }
        if self.state.clock.advance(now) {
            self.state.leadership.lease.revoke();
        }
        if let Some(by_ms) = self.state.clock.set_wall(wall_ms) {
            // The age clock ignores a step back by itself.
            self.state.leadership.tasks.writes.has_clock_jumped_ahead |= by_ms > 0;
            effects.push(Effect::Notice(Notice::ClockJumped { by_ms }));
        }
        let stamp_ms = self.state.log.view().system().stamp_ms;
        if let Some(ahead_ms) = self.state.clock_skew.observe(wall_ms, stamp_ms) {
            effects.push(Effect::Notice(Notice::ClockDiffers { ahead_ms }));
        }
        self.state.leadership.tasks.writes.admission.wall_ms = wall_ms;
        let mut result = Ok(());
        for input in inputs {
            result = result.and_then(|()| process(&mut self.state, input, &mut effects));
        }
        if self.state.clock.tick() {
            tick(&mut self.state, &mut effects);
            result = result.and_then(|()| members::tick(&mut self.state, &mut effects));
        }
        if let Err(fatal) = result.and_then(|()| run_until_idle(&mut self.state, &mut effects)) {
            self.is_stopped = true;
            effects.push(Effect::Stop(fatal));
        }
        effects
    }
}

fn process(
    replica: &mut ReplicaState,
    input: Input,
    effects: &mut Vec<Effect>,
) -> Result<(), Fatal> {
    let now = replica.clock.now();
    match input {
        Input::Message(message) => receive(replica, message, effects)?,
        Input::Propose(Proposal {
            request,
            command,
            write,
            origin,
        }) => {
            let work = LeaderWork::Write(command, write);
            leader_work::request(replica, request, work, origin, effects);
        }
        Input::Signal { request, signal } => {
            leader_work::request(replica, request, LeaderWork::Signal(signal), None, effects);
        }
        Input::Read { request, query } => {
            replica
                .requests
                .reads
                .add(request, query, now + replica.config.leader_wait);
        }
        Input::HandOver => replica.membership.is_leaving = true,
        Input::Pool {
            agents,
            is_complete,
        } => {
            let pool = &mut replica.leadership.tasks.pool;
            pool.is_complete = is_complete;
            pool.set_members(agents, replica.role.is_leader);
            cluster::stand_by_if_new(replica);
        }
        Input::Log(event) => log_event(replica, event, effects),
        Input::SnapshotSaved { index, bytes } => {
            let space = replica.disk_space();
            let through = snapshots::saved(&mut replica.log, now, (index, bytes), space);
            effects.extend(through.map(|through| Effect::Compact { through }));
        }
        Input::SnapshotFailed { is_disk_full } => {
            let through = replica.log.snapshots.compaction.failed(now, is_disk_full);
            effects.extend(through.map(|through| Effect::Compact { through }));
        }
        Input::SnapshotFetched(restored) => snapshots::fetched(&mut replica.log, restored),
    }
    Ok(())
}

fn receive(
    replica: &mut ReplicaState,
    message: ServerMessage,
    effects: &mut Vec<Effect>,
) -> Result<(), Fatal> {
    if !members::hear(replica, &message) {
        return Ok(());
    }
    if message.from == replica.log.consensus.leader() {
        replica.role.heard_at = replica.clock.driver_now();
    }
    match message.body {
        // A server that has just started does not know whose lease it would break by a vote.
        // One without members does not know who may ask.
        MessageBody::Raft(raft) if raft.kind.is_vote_request() && !replica.may_vote() => {}
        // The leader counts on entries that this server has acknowledged.
        MessageBody::Raft(raft)
            if raft.kind == MessageKind::Heartbeat
                && raft.commit > replica.log.consensus.last_index() =>
        {
            return Err(Fatal::OldData);
        }
        MessageBody::Raft(raft)
            if raft.kind.is_vote_request() && members::is_removed(replica, message.from) =>
        {
            let process = message.process;
            let why = Refusal::Removed;
            replica
                .outbox
                .send(message.from, MessageBody::Refuse { process, why });
        }
        // Only an offer may replace the log.
        MessageBody::Raft(raft) if raft.kind == MessageKind::Snapshot => {}
        MessageBody::SnapshotOffer(offer) => {
            snapshots::offered(
                &mut replica.log,
                replica.clock.now(),
                message.from,
                *offer,
                effects,
            );
        }
        MessageBody::Raft(raft) => {
            let members = replica.log.consensus.members();
            replica
                .log
                .apply
                .chain_check
                .receive(message.from, &raft, members)?;
            replica.leadership.succession.receive(&raft);
            autopilot::record_answer(replica, message.from, &raft);
            if raft.kind == MessageKind::ReadIndex && role::holds_reads(replica) {
                replica.requests.early.keep_read(message.from, raft);
            } else {
                replica.log.consensus.receive(message.from, raft);
            }
        }
        MessageBody::Hello(hello) => members::receive(replica, message.from, *hello, effects)?,
        MessageBody::Refuse { process, why } => {
            members::refused(replica, process, why, effects)?;
        }
        MessageBody::Query(request) => {
            effects.extend(leader_work::query(replica, message.from, request));
        }
        MessageBody::Answer(response) => replica.requests.reads.receive(response, effects),
        MessageBody::Request(request) => leader_work::serve(replica, message.from, *request),
        MessageBody::Response(response) => {
            let applied = replica.log.apply.at();
            effects.extend(
                replica
                    .requests
                    .receive(replica.clock.now(), applied, *response),
            );
        }
    }
    Ok(())
}

fn log_event(replica: &mut ReplicaState, event: LogEvent, effects: &mut Vec<Effect>) {
    let disk_space = DiskSpace::from(event);
    transfer::set_disk_space(replica, disk_space);
    if disk_space.is_short() {
        // Drop the log up to the newest snapshot.
        let through = replica.log.snapshots.compaction.make_room();
        effects.extend(through.map(|through| Effect::Compact { through }));
    }
    if matches!(event, LogEvent::Appended { .. }) {
        replica.log.consensus.persisted();
    }
}

fn tick(replica: &mut ReplicaState, effects: &mut Vec<Effect>) {
    if !replica.membership.is_removed {
        replica.log.consensus.tick();
    }
    let now = replica.clock.now();
    replica
        .requests
        .tick(now, &replica.log, &mut replica.outbox, effects);
    replica.log.disk.update(now, role::disk_health(replica));
    replica.log.apply.lock_delays.expire(now);
    if replica.role.is_leader {
        // The level may have risen since the pool changed.
        cluster::stand_by_if_new(replica);
        let (leader, context) = replica.leader_context();
        leader.tick(context);
        transfer::set_disk_space(replica, replica.disk_space());
        transfer::tick(replica, now, effects);
    }
}

/// Runs consensus and applies entries until both have nothing left to do.
fn run_until_idle(replica: &mut ReplicaState, effects: &mut Vec<Effect>) -> Result<(), Fatal> {
    let now = replica.clock.now();
    snapshots::install(&mut replica.log, effects)?;
    replica
        .log
        .apply
        .chain_check
        .verify(replica.log.apply.hash())?;
    propose_queued(replica);
    leader_work::answer_writes(replica, effects);
    loop {
        confirm_reads(replica, now);
        let mut output = replica.log.poll(now);
        replica.leadership.succession.explain(&mut output.messages);
        if let Some(batch) = output.append {
            effects.push(Effect::Append(batch));
        }
        if !output.messages.is_empty() {
            replica.outbox.messages.append(&mut output.messages);
        }
        for &(number, committed) in &output.reads {
            if replica.leadership.lease.acknowledge(number) {
                replica.role.heard_at = replica.clock.driver_now();
            } else {
                let through = committed.max(role::registered_through(replica));
                replica
                    .requests
                    .reads
                    .confirm(now, number, through, replica.role.is_stuck());
            }
        }
        let is_idle = output.committed.is_empty();
        if !is_idle {
            apply_committed(replica, &output.committed, effects)?;
        }
        replica
            .requests
            .reads
            .answer_ready(replica.log.apply.at(), effects);
        let has_changed = role::update_leadership(replica, is_idle, effects);
        leader_work::answer_writes(replica, effects);
        if is_idle && !has_changed {
            break;
        }
    }
    let space = replica.disk_space();
    if let Some(order) = snapshots::order(&mut replica.log, now, &replica.config, space) {
        effects.push(order);
    }
    let overdue = replica
        .requests
        .forwarding
        .overdue(now, replica.log.consensus.has_slow_disk());
    role::publish(replica, effects);
    answer_clients(overdue, effects);
    leader_work::forward(replica, effects);
    replica.outbox.flush(
        (replica.config.id, replica.requests.forwarding.process()),
        effects,
    );
    Ok(())
}

/// Moves the queued writes of a leader to the log, as far as its limit allows.
fn propose_queued(replica: &mut ReplicaState) {
    if replica.leadership.tasks.writes.has_queued() && replica.leads() {
        let (leader, context) = replica.leader_context();
        leader.propose_queued(context);
    }
}

/// Confirms new reads and the lease. The lease also ends during a suspension.
fn confirm_reads(replica: &mut ReplicaState, now: Duration) {
    let driver_now = replica.clock.driver_now();
    let leader = (replica.log.consensus.leader(), replica.log.consensus.term());
    if (replica.role.leader, replica.role.term) != leader {
        replica.requests.reads.restart();
    }
    replica
        .requests
        .forwarding
        .set_leader(now, leader, replica.config.leader_wait);
    let may_renew = replica.role.is_leader && replica.leadership.transfer.term != replica.role.term;
    if may_renew && replica.leadership.lease.is_renewal_due(driver_now) {
        let number = replica.requests.reads.next_number();
        replica.leadership.lease.renew(number, driver_now);
        replica.log.consensus.confirm_read(number);
    }
    if replica.requests.early.has_reads() && replica.leads() && !role::holds_reads(replica) {
        for (from, message) in replica.requests.early.take_reads() {
            replica.log.consensus.receive(from, message);
        }
    }
    if replica.requests.reads.has_new()
        && (replica.role.is_leader || replica.requests.can_ask_leader(now, &replica.log))
        && let Some(number) = replica.requests.reads.begin(now)
    {
        replica.log.consensus.confirm_read(number);
    }
}

/// Applies entries, publishes the new state, and then answers their writes.
fn apply_committed(
    replica: &mut ReplicaState,
    committed: &[LogEntry],
    effects: &mut Vec<Effect>,
) -> Result<(), Fatal> {
    let mut answers = Vec::new();
    let events =
        replica.log.commit(
            replica.clock.now(),
            committed,
            |entry, origin, outcome| match origin
                .and_then(|origin| replica.requests.forwarding.take(&origin))
            {
                Some(request) => answers.push(Effect::Reply {
                    request,
                    result: Ok(outcome),
                }),
                None => replica.leadership.tasks.writes.applied(entry, outcome),
            },
        )?;
    if replica.role.is_leader {
        replica
            .leadership
            .tasks
            .apply_events(replica.clock.now(), replica.log.view(), &events);
    }
    effects.push(Effect::Publish(StateUpdate {
        view: replica.log.view().clone(),
        events,
    }));
    effects.append(&mut answers);
    // Writes may have waited for the first entries of this leader.
    propose_queued(replica);
    leader_work::answer_writes(replica, effects);
    answer_clients(
        replica.requests.forwarding.applied(replica.log.apply.at()),
        effects,
    );
    Ok(())
}
