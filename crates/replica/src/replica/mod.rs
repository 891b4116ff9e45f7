//! The replica of a server, behind one function: [`Replica::step`].
//!
//! A server does four things, and each has a part: it keeps the replicated log, it knows the other
//! servers, it holds its clients' requests until the leader has answered, and it may lead. This
//! file passes each input to its part, and puts the effects in order. The modules that take the
//! whole `Replica` have the decisions that need several parts.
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
mod succession;
mod transfer;

use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_state::View;
use tribune_storage::{HardState, LogEntry, LogEvent};

use self::leadership::Leadership;
use self::log::ReplicatedLog;
use self::open_requests::{OpenRequests, client_effect};
use self::outbox::Outbox;
use crate::apply::boot::RestoredState;
use crate::clock::Clock;
use crate::config::ReplicaConfig;
use crate::consensus::lease::Lease;
use crate::consensus::members::Members;
use crate::consensus::message::MessageKind;
use crate::consensus::reads::Reads;
use crate::effect::{Effect, Fatal, Role, StateUpdate};
use crate::forwarding::Forwarding;
use crate::input::{Input, Proposal};
use crate::leader::admission::Admission;
use crate::leader::disk_space::DiskSpace;
use crate::leader::writes::Writes;
use crate::leader::{Leader, LeaderContext};
use crate::membership::{Hello, Membership};
use crate::message::{MessageBody, ServerMessage};
use crate::refusal::Refusal;
use crate::request_types::LeaderWork;

/// The replica of one server.
pub struct Replica {
    config: ReplicaConfig,
    clock: Clock,
    pub(crate) log: ReplicatedLog,
    membership: Membership,
    requests: OpenRequests,
    leadership: Leadership,
    role: Role,
    outbox: Outbox,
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
        let (process, reads) = (entropy.next_u64(), Reads::new(entropy.next_u64()));
        let early = early_requests::EarlyRequests::default();
        let hello = config.hello.clone().map(|hello| Hello { process, ..hello });
        let writes = Writes::new(Admission::new(entropy, config.wall_ms, config.acl.clone()));
        Ok(Replica {
            log,
            membership: Membership::new(hello),
            requests: OpenRequests { forwarding: Forwarding::new(process), reads, early },
            leadership: Leadership::new(Leader::new(writes), Lease::new(clock.election_timeout())),
            clock,
            role: Role::default(),
            outbox: Outbox::default(),
            is_stopped: false,
            config,
        })
    }

    /// Starts with an empty state, for a server that keeps everything in memory.
    ///
    /// # Errors
    /// If the `raft` crate rejects the configuration.
    pub fn in_memory(config: ReplicaConfig, now: Duration) -> Result<Replica, Fatal> {
        Replica::new(config, now, RestoredState::default(), HardState::default(), Vec::new())
    }

    /// A random id of this start of the server.
    pub fn process_id(&self) -> u64 {
        self.requests.forwarding.process()
    }

    /// The newest state.
    pub fn view(&self) -> &View {
        self.log.view()
    }

    /// The members of the cluster, as this server knows them.
    pub fn members(&self) -> &Members {
        self.log.consensus.members()
    }

    /// The maximum time to wait for inputs before the next step.
    pub fn wait_max(&self, now: Duration) -> Duration {
        self.clock.until_tick(now)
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
        if self.clock.advance(now) {
            self.leadership.lease.revoke();
        }
        self.clock.wall_ms = wall_ms;
        self.leadership.tasks.writes.admission.wall_ms = wall_ms;
        let mut result = Ok(());
        for input in inputs {
            result = result.and_then(|()| self.process(input, &mut effects));
        }
        if self.clock.tick() {
            self.tick(&mut effects);
            result = result.and_then(|()| members::tick(self, &mut effects));
        }
        if let Err(fatal) = result.and_then(|()| self.run_until_idle(&mut effects)) {
            self.is_stopped = true;
            effects.push(Effect::Stop(fatal));
        }
        effects
    }

    fn process(&mut self, input: Input, effects: &mut Vec<Effect>) -> Result<(), Fatal> {
        let now = self.clock.now();
        match input {
            Input::Message(message) => self.receive(message, effects)?,
            Input::Propose(Proposal { request, command, mut write, origin }) => {
                if !self.leads() {
                    write.caller = self.config.acl.for_peer(self.log.view(), &write.caller);
                }
                let work = LeaderWork::Write(command, write);
                leader_work::request(self, request, work, origin, effects);
            }
            Input::Signal { request, signal } => {
                leader_work::request(self, request, LeaderWork::Signal(signal), None, effects);
            }
            Input::Read { request, query } => {
                self.requests.reads.add(request, query, now + self.config.leader_wait);
            }
            Input::HandOver => self.membership.is_leaving = true,
            Input::Pool { agents, is_complete } => {
                self.leadership.tasks.pool.is_complete = is_complete;
                self.leadership.tasks.pool.set_members(agents, self.role.is_leader);
            }
            Input::Log(event) => self.log_event(event, effects),
            Input::SnapshotSaved { index, bytes } => {
                let space = self.disk_space();
                let through = snapshots::saved(&mut self.log, now, (index, bytes), space);
                effects.extend(through.map(|through| Effect::Compact { through }));
            }
            Input::SnapshotFailed { is_disk_full } => {
                let through = self.log.snapshots.compaction.failed(now, is_disk_full);
                effects.extend(through.map(|through| Effect::Compact { through }));
            }
            Input::SnapshotFetched(restored) => snapshots::fetched(&mut self.log, restored),
        }
        Ok(())
    }

    fn receive(&mut self, message: ServerMessage, effects: &mut Vec<Effect>) -> Result<(), Fatal> {
        // An introduction says whether the process may be heard.
        let is_introduction = matches!(&message.body, MessageBody::Hello(hello)
            if hello.server.raft_id == message.from);
        if !is_introduction && !self.membership.hear(&message, self.clock.now()) {
            return Ok(());
        }
        if message.from == self.log.consensus.leader() {
            self.role.heard_at = self.clock.driver_now();
        }
        match message.body {
            // A server that has just started does not know whose lease it would break by a vote.
            // One without members does not know who may ask.
            MessageBody::Raft(raft) if raft.kind.is_vote_request() && !self.may_vote() => {}
            // The leader counts on entries that this server has acknowledged.
            MessageBody::Raft(raft)
                if raft.kind == MessageKind::Heartbeat
                    && raft.commit > self.log.consensus.last_index() =>
            {
                return Err(Fatal::OldData);
            }
            MessageBody::Raft(raft)
                if raft.kind.is_vote_request() && members::is_removed(self, message.from) =>
            {
                let (process, why) = (message.process, Refusal::Removed);
                self.outbox.send(message.from, MessageBody::Refuse { process, why });
            }
            // Only an offer may replace the log.
            MessageBody::Raft(raft) if raft.kind == MessageKind::Snapshot => {}
            MessageBody::SnapshotOffer(offer) => {
                snapshots::offered(&mut self.log, self.clock.now(), message.from, *offer, effects);
            }
            MessageBody::Raft(raft) => {
                let members = self.log.consensus.members();
                self.log.apply.chain_check.receive(message.from, &raft, members)?;
                self.leadership.succession.receive(&raft);
                self.log.consensus.receive(message.from, raft);
            }
            MessageBody::Hello(hello) => members::receive(self, message.from, *hello, effects)?,
            MessageBody::Refuse { process, why } => {
                members::refused(self, process, why, effects)?;
            }
            MessageBody::Query(request) => {
                effects.extend(leader_work::query(self, message.from, request));
            }
            MessageBody::Answer(response) => self.requests.reads.receive(response, effects),
            MessageBody::Request(request) => leader_work::serve(self, message.from, *request),
            MessageBody::Response(response) => {
                let applied = self.log.apply.at();
                effects.extend(self.requests.receive(self.clock.now(), applied, *response));
            }
        }
        Ok(())
    }

    fn may_vote(&self) -> bool {
        self.clock.now() >= self.clock.election_timeout()
            && *self.log.consensus.members() != Members::default()
    }

    fn disk_space(&self) -> DiskSpace {
        self.leadership.tasks.writes.disk_space()
    }

    fn leader_context(&mut self) -> (&mut Leader, LeaderContext<'_>) {
        let ReplicatedLog { consensus, apply, .. } = &mut self.log;
        (&mut self.leadership.tasks, LeaderContext { now: self.clock.now(), consensus, apply })
    }

    fn log_event(&mut self, event: LogEvent, effects: &mut Vec<Effect>) {
        let disk_space = DiskSpace::from(event);
        transfer::set_disk_space(self, disk_space);
        if disk_space.is_short() {
            // Drop the log up to the newest snapshot.
            let through = self.log.snapshots.compaction.make_room();
            effects.extend(through.map(|through| Effect::Compact { through }));
        }
        if matches!(event, LogEvent::Appended { .. }) {
            self.log.consensus.persisted();
        }
    }

    fn tick(&mut self, effects: &mut Vec<Effect>) {
        if !self.membership.is_removed {
            self.log.consensus.tick();
        }
        let now = self.clock.now();
        effects.extend(self.requests.tick(now, &self.log, &mut self.outbox));
        self.log.disk.update(now, role::disk_health(self));
        self.log.apply.lock_delays.expire(now);
        if self.role.is_leader {
            let (leader, context) = self.leader_context();
            leader.tick(context);
            transfer::set_disk_space(self, self.disk_space());
            transfer::tick(self, now, effects);
        }
    }

    /// Runs consensus and applies entries until both have nothing left to do.
    fn run_until_idle(&mut self, effects: &mut Vec<Effect>) -> Result<(), Fatal> {
        let now = self.clock.now();
        snapshots::install(&mut self.log, effects)?;
        self.log.apply.chain_check.verify(self.log.apply.hash())?;
        if self.leads() {
            let (leader, context) = self.leader_context();
            leader.propose_queued(context);
        }
        leader_work::answer_writes(self, effects);
        loop {
            self.confirm_reads(now);
            let mut output = self.log.poll(now);
            self.leadership.succession.explain(&mut output.messages);
            effects.extend(output.append.map(Effect::Append));
            self.outbox.messages.extend(output.messages);
            for (number, committed) in output.reads {
                if self.leadership.lease.acknowledge(number) {
                    self.role.heard_at = self.clock.driver_now();
                } else {
                    let through = committed.max(role::registered_through(self));
                    self.requests.reads.confirm(now, number, through, self.role.is_stuck());
                }
            }
            let is_idle = output.committed.is_empty();
            if !is_idle {
                self.apply_committed(&output.committed, effects)?;
            }
            self.requests.reads.answer_ready(self.log.apply.at(), effects);
            let has_changed = role::update_leadership(self, effects);
            leader_work::answer_writes(self, effects);
            if is_idle && !has_changed {
                break;
            }
        }
        let space = self.disk_space();
        effects.extend(snapshots::order(&mut self.log, now, &self.config, space));
        let overdue = self.requests.forwarding.overdue(now, self.log.consensus.has_slow_disk());
        role::publish(self, effects);
        effects.extend(overdue.into_iter().map(client_effect));
        self.requests.forward(now, &self.log, &mut self.outbox);
        effects.extend(self.outbox.take((self.config.id, self.process_id())));
        Ok(())
    }

    /// Confirms new reads and the lease. The lease also ends during a suspension.
    fn confirm_reads(&mut self, now: Duration) {
        let driver_now = self.clock.driver_now();
        let leader = (self.log.consensus.leader(), self.log.consensus.term());
        if (self.role.leader, self.role.term) != leader {
            self.requests.reads.restart();
        }
        self.requests.forwarding.set_leader(now, leader, self.config.leader_wait);
        let may_renew = self.role.is_leader && self.leadership.transfer.term != self.role.term;
        if may_renew && self.leadership.lease.is_renewal_due(driver_now) {
            let number = self.requests.reads.next_number();
            self.leadership.lease.renew(number, driver_now);
            self.log.consensus.confirm_read(number);
        }
        if (self.role.is_leader || self.requests.can_ask_leader(now, &self.log))
            && let Some(number) = self.requests.reads.begin(now)
        {
            self.log.consensus.confirm_read(number);
        }
    }

    /// True if this server leads, even after the messages of this step.
    fn leads(&self) -> bool {
        self.role.is_leader
            && self.log.consensus.is_elected()
            && self.log.consensus.term() == self.role.term
    }

    /// Applies entries, publishes the new state, and then answers their writes.
    fn apply_committed(
        &mut self,
        committed: &[LogEntry],
        effects: &mut Vec<Effect>,
    ) -> Result<(), Fatal> {
        let mut answers = Vec::new();
        let events =
            self.log.commit(self.clock.now(), committed, |entry, origin, outcome| match origin
                .and_then(|origin| self.requests.forwarding.take(&origin))
            {
                Some(request) => answers.push(Effect::Reply { request, result: Ok(outcome) }),
                None => self.leadership.tasks.writes.applied(entry, outcome),
            })?;
        if self.role.is_leader {
            self.leadership.tasks.apply_events(self.clock.now(), self.log.view(), &events);
        }
        effects.push(Effect::Publish(StateUpdate { view: self.log.view().clone(), events }));
        effects.append(&mut answers);
        leader_work::answer_writes(self, effects);
        let answered = self.requests.forwarding.applied(self.log.apply.at());
        effects.extend(answered.into_iter().map(client_effect));
        Ok(())
    }
}
