//! The writes of a leader, from their arrival until their entries are applied. Only then is the
//! outcome known, and another server may lead by that time. So the leader remembers who waits for
//! each index and term. If it is replaced, writes with an origin can go to the next leader: the
//! state recognises them and applies each once.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tribune_state::backup::BackupCommand;
use tribune_state::codec::{decode_entry, encode_entry, encoded_bytes};
use tribune_state::session::{SessionCommand, at_risk};
use tribune_state::stamp::Origin;
use tribune_state::system::SystemCommand;
use tribune_state::{Caller, Command, Outcome};
use tribune_storage::LogEntry;

use crate::apply::Apply;
use crate::consensus::Consensus;
use crate::consul_members::{Duty, Rivals};
use crate::leader::LeaderState;
use crate::leader::admission::{Admission, AdmissionContext, AdmissionResult};
use crate::leader::disk_space::DiskSpace;
use crate::leader::proposals::{ENTRY_BYTES_MAX, Proposals, UNSYNCED_BYTES_MAX};
use crate::request_types::{ClusterError, Priority, RequestId, Write};

/// The queue of answers keeps this capacity between steps. Most steps have fewer answers.
const ANSWERS_IDLE_CAPACITY: usize = 64;

/// A command for the leader to write.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    /// Who gets the answer; none for a command of the leader itself.
    pub requester: Option<Requester>,
    pub command: Command,
    pub options: Write,
    /// Identifies the write, if it may arrive again.
    pub origin: Option<Origin>,
    /// The requester waits until then; none if it waits for any time.
    pub deadline: Option<Duration>,
}

/// Who waits for the answer to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client of this server.
    Client(RequestId),
    /// The server with this Raft id, which got the request from a client.
    Server(u64),
}

/// The answer to a write.
#[derive(Debug)]
pub(crate) struct WriteAnswer {
    pub requester: Requester,
    pub origin: Option<Origin>,
    pub result: Result<Outcome, ClusterError>,
}

/// The parts of the replica that a write needs. `now` is the time of the replica's clock.
pub(crate) struct WriteContext<'a> {
    pub now: Duration,
    pub consensus: &'a mut Consensus,
    pub apply: &'a Apply,
    pub leader_state: &'a mut LeaderState,
    pub rivals: Rivals,
}

/// The writes of a leader.
#[derive(Debug)]
pub(crate) struct Writes {
    pub admission: Admission,
    /// True if the wall clock has jumped ahead since this server last appended an entry.
    pub has_clock_jumped_ahead: bool,
    proposals: Proposals,
    disk_space: DiskSpace,
    /// Another server is about to lead. Until then, writes for which the disk has no space wait.
    takeover_until: Duration,
    /// The writes of other servers that have no answer yet, by process and sequence.
    of_servers: BTreeSet<(u64, u64)>,
    answers: VecDeque<WriteAnswer>,
}

/// A write of a client that was in the log when this server lost its leadership.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all are of the large variant"
)]
pub(crate) enum LostWrite {
    /// It can be sent to the next leader.
    Repeatable(RequestId, Origin, Command, Write),
    Failed(RequestId, ClusterError),
}

impl Writes {
    pub fn new(admission: Admission) -> Writes {
        Writes {
            admission,
            has_clock_jumped_ahead: false,
            proposals: Proposals::default(),
            disk_space: DiskSpace::Ample,
            takeover_until: Duration::ZERO,
            of_servers: BTreeSet::new(),
            answers: VecDeque::new(),
        }
    }

    /// The free space on the disk.
    pub fn disk_space(&self) -> DiskSpace {
        self.disk_space
    }

    /// True if writes wait until the log may accept them.
    pub fn has_queued(&self) -> bool {
        !self.proposals.queue_is_empty()
    }

    /// Removes the oldest answer, and returns it.
    pub fn next_answer(&mut self) -> Option<WriteAnswer> {
        let answer = self.answers.pop_front()?;
        if self.answers.is_empty() {
            self.answers.shrink_to(ANSWERS_IDLE_CAPACITY);
        }
        Some(answer)
    }

    /// Admits a write, or queues it until the log may accept more.
    pub fn propose(&mut self, context: &mut WriteContext<'_>, write: PendingWrite) {
        if let (Some(Requester::Server(_)), Some(origin)) = (write.requester, write.origin)
            && !self.of_servers.insert((origin.process, origin.sequence))
        {
            // The same request has come before, and will get an answer.
            return;
        }
        let requester = write.requester;
        let origin = write.origin;
        // An earlier leader may have written it. Then it must not be refused now.
        let done = origin.and_then(|origin| context.apply.view().result_of(&origin));
        if let Some(outcome) = done {
            self.answer(requester, origin, Ok(outcome));
        } else if let Err(error) = self.try_propose(context, write) {
            self.answer(requester, origin, Err(error));
        }
    }

    fn try_propose(
        &mut self,
        context: &mut WriteContext<'_>,
        write: PendingWrite,
    ) -> Result<(), ClusterError> {
        let has_space = self.disk_space.admits(&write.command);
        if context.now >= self.takeover_until {
            has_space.clone()?;
        }
        if has_space.is_ok()
            && self.proposals.queue_is_empty()
            && log_accepts(context, ENTRY_BYTES_MAX)
        {
            return self.admit_and_append(context, write);
        }
        let bytes = encoded_bytes(&write.command);
        if !self.proposals.has_room(
            bytes,
            Priority::of_write(&write.command, write.options.source),
        ) {
            return Err(ClusterError::Overloaded);
        }
        self.proposals.queue(write, bytes);
        Ok(())
    }

    /// Moves queued writes to the log as far as its limit allows.
    pub fn propose_queued(&mut self, context: &mut WriteContext<'_>) {
        while let Some((bytes, command)) = self.proposals.peek()
            && self.disk_space.admits(command).is_ok()
            && log_accepts(context, bytes)
            && let Some(write) = self.proposals.next()
        {
            let requester = write.requester;
            let origin = write.origin;
            if let Err(error) = self.admit_and_append(context, write) {
                self.answer(requester, origin, Err(error));
            }
        }
    }

    /// Proposes a command of the leader itself, to which no limits apply.
    pub fn propose_own(&mut self, context: &mut WriteContext<'_>, command: Command) {
        let requester = None;
        let options = Write::of_server();
        let origin = None;
        let deadline = None;
        let write = PendingWrite {
            requester,
            command,
            options,
            origin,
            deadline,
        };
        if let AdmissionResult::Entry(stamp, command) = self.admit(context, write) {
            let _ = self.append(
                context,
                encode_entry(&stamp, &command),
                None,
                None,
                Caller::Server,
            );
            note_effects(context, &command);
        }
    }

    fn admit(&mut self, context: &WriteContext<'_>, write: PendingWrite) -> AdmissionResult {
        let WriteContext {
            now,
            apply,
            leader_state,
            consensus,
            rivals,
        } = context;
        let members = consensus.members();
        let duty = Duty {
            mode: leader_state.mode,
            rivals: *rivals,
        };
        let context = AdmissionContext {
            now: *now,
            leader_state,
            duty,
            apply,
            members,
        };
        self.admission.admit(&context, write)
    }

    fn admit_and_append(
        &mut self,
        context: &mut WriteContext<'_>,
        write: PendingWrite,
    ) -> Result<(), ClusterError> {
        let requester = write.requester;
        let origin = write.origin;
        let caller = write.options.caller.clone();
        match self.admit(context, write) {
            AdmissionResult::Failed(error) => return Err(error),
            AdmissionResult::Answer(outcome) => self.answer(requester, origin, Ok(outcome)),
            AdmissionResult::Entry(stamp, command) => {
                let entry = encode_entry(&stamp, &command);
                let bytes = entry.len();
                if bytes > ENTRY_BYTES_MAX {
                    return Err(ClusterError::TooLarge {
                        have: bytes,
                        limit: ENTRY_BYTES_MAX,
                    });
                }
                let priority = Priority::of_write(&command, stamp.source);
                if !self.proposals.has_room(bytes, priority) {
                    return Err(ClusterError::Overloaded);
                }
                self.append(context, entry, requester, origin, caller)?;
                note_effects(context, &command);
            }
        }
        Ok(())
    }

    fn append(
        &mut self,
        context: &mut WriteContext<'_>,
        entry: Bytes,
        requester: Option<Requester>,
        origin: Option<Origin>,
        caller: Caller,
    ) -> Result<(), ClusterError> {
        if self.has_clock_jumped_ahead {
            // The time across an empty entry does not count towards any age.
            context
                .consensus
                .propose(Vec::new())
                .ok_or(ClusterError::NoLeader)?;
            self.has_clock_jumped_ahead = false;
        }
        let bytes = entry.len();
        let position = context.consensus.propose(entry.into());
        let (index, term) = position.ok_or(ClusterError::NoLeader)?;
        // Only a write with an origin can be repeated after a loss of leadership.
        let data = origin.and_then(|_| Some((context.consensus.last_entry()?, caller)));
        self.proposals.insert(
            index,
            LoggedWrite {
                term,
                requester,
                origin,
                bytes,
                data,
            },
        );
        Ok(())
    }

    /// To be called for each applied entry with its outcome. Another server gets no answer: it
    /// applies the entry too.
    pub fn applied(&mut self, entry: &LogEntry, outcome: Outcome) {
        match self.proposals.take(entry.index, entry.term) {
            Some(LoggedWrite {
                requester: Some(Requester::Server(_)),
                origin: Some(origin),
                ..
            }) => {
                self.of_servers.remove(&(origin.process, origin.sequence));
            }
            Some(write) => self.answer(write.requester, write.origin, Ok(outcome)),
            None => {}
        }
    }

    fn answer(
        &mut self,
        requester: Option<Requester>,
        origin: Option<Origin>,
        result: Result<Outcome, ClusterError>,
    ) {
        let Some(requester) = requester else { return };
        if let (Requester::Server(_), Some(origin)) = (requester, &origin) {
            self.of_servers.remove(&(origin.process, origin.sequence));
        }
        self.answers.push_back(WriteAnswer {
            requester,
            origin,
            result,
        });
    }

    /// Sets the free space, and refuses the queued writes that it does not allow. If another server
    /// is about to lead, they wait until `takeover_until`.
    pub fn set_disk_space(
        &mut self,
        disk_space: DiskSpace,
        now: Duration,
        takeover_until: Duration,
    ) {
        self.disk_space = disk_space;
        self.takeover_until = takeover_until;
        if disk_space != DiskSpace::Ample && now >= takeover_until {
            self.refuse_queued(|write| disk_space.admits(&write.command));
        }
    }

    /// Tells the clients of the writes in the log that the disk does not store them for now.
    pub fn release_logged(&mut self) {
        for (requester, origin) in self.proposals.take_requesters() {
            self.answer(Some(requester), origin, Err(ClusterError::Unsaved));
        }
    }

    /// Refuses the queued writes whose requesters have given up.
    pub fn refuse_late(&mut self, now: Duration) {
        let is_late = |write: &PendingWrite| write.deadline.is_some_and(|deadline| deadline <= now);
        self.refuse_queued(|write| {
            if is_late(write) {
                Err(ClusterError::Overloaded)
            } else {
                Ok(())
            }
        });
    }

    fn refuse_queued(&mut self, may: impl FnMut(&PendingWrite) -> Result<(), ClusterError>) {
        if !self.has_queued() {
            return;
        }
        for (write, error) in self.proposals.refuse_queued(may) {
            self.answer(write.requester, write.origin, Err(error));
        }
    }

    /// Removes all writes when leadership is lost. Returns the writes of this server's clients.
    /// Other servers send theirs to the next leader.
    pub fn lose(&mut self) -> Vec<LostWrite> {
        self.of_servers.clear();
        let (logged, queued) = self.proposals.drain();
        let logged = logged.into_iter().filter_map(|write| {
            let Some(Requester::Client(request)) = write.requester else {
                return None;
            };
            let entry = write
                .data
                .and_then(|(data, caller)| Some((decode_entry(&data).ok()?, caller)));
            Some(match write.origin.zip(entry) {
                Some((origin, ((stamp, command), caller))) => {
                    LostWrite::Repeatable(request, origin, command, Write::of_stamp(stamp, caller))
                }
                None => LostWrite::Failed(request, ClusterError::LeadershipLost),
            })
        });
        let queued = queued.into_iter().filter_map(|write| {
            let Some(Requester::Client(request)) = write.requester else {
                return None;
            };
            Some(match write.origin {
                Some(origin) => {
                    LostWrite::Repeatable(request, origin, write.command, write.options)
                }
                None => LostWrite::Failed(request, ClusterError::NoLeader),
            })
        });
        logged.chain(queued).collect()
    }
}

/// A write in the log.
#[derive(Debug)]
pub(crate) struct LoggedWrite {
    pub term: u64,
    pub requester: Option<Requester>,
    pub origin: Option<Origin>,
    pub bytes: usize,
    /// The entry and its caller, if the write can be repeated.
    pub data: Option<(Bytes, Caller)>,
}

/// True if the limit for entries that are not durable allows another of this size, and no other
/// server takes over. A new leader applies its own first entries before it admits a write: they may
/// create the token that is the write's author. So it does with a restore, which may start the
/// delay of a lock although the session of its holder goes on.
fn log_accepts(context: &WriteContext<'_>, bytes: usize) -> bool {
    let consensus = &context.consensus;
    let LeaderState {
        registered_through,
        restored_through,
        ..
    } = *context.leader_state;
    if consensus.is_handing_over() || context.apply.at() < registered_through.max(restored_through)
    {
        return false;
    }
    let unsynced_bytes = consensus.unsynced_bytes();
    unsynced_bytes == 0 || unsynced_bytes + bytes <= UNSYNCED_BYTES_MAX
}

/// Records what a write in the log means for later ones: the mode, and which sessions begin or
/// may end.
fn note_effects(context: &mut WriteContext<'_>, command: &Command) {
    let sessions = context.apply.view().sessions();
    if let Command::Backup(BackupCommand::Finish { .. }) = command {
        context.leader_state.restored_through = context.consensus.last_index();
    }
    match command {
        Command::System(SystemCommand::Mode(wanted)) => {
            context.leader_state.mode = Some(wanted.after(context.leader_state.mode));
        }
        Command::Session(SessionCommand::Create(create)) => {
            let index = context.consensus.last_index();
            context
                .leader_state
                .sessions
                .note_beginning(create.id, index);
        }
        Command::Session(SessionCommand::Destroy(id)) if sessions.get(*id).is_some() => {
            context.leader_state.sessions.note_ending(*id);
        }
        Command::Session(SessionCommand::Destroy(id)) => {
            context.leader_state.sessions.cancel_beginning(*id);
        }
        _ => {
            let risk = at_risk(context.apply.view(), command);
            let index = context.consensus.last_index();
            context
                .leader_state
                .sessions
                .note_risk(risk, index, context.apply.at());
        }
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha12Rng;
    use rand_chacha::rand_core::SeedableRng;
    use tribune_state::kv::{KvCommand, KvSet};
    use tribune_state::{Entry, LogIndex, Stamp, Store};
    use tribune_storage::HardState;

    use super::*;
    use crate::consensus::ConsensusStart;
    use crate::consensus::members::Members;

    #[test]
    fn a_write_of_an_earlier_leader_is_answered_although_the_disk_is_full() {
        let origin = Some(Origin {
            process: 1,
            sequence: 1,
            answered: 0,
        });
        let set = KvSet {
            key: "a".into(),
            value: b"1".to_vec().into(),
            flags: 0,
        };
        let command = Command::Kv(KvCommand::Set(set));
        let mut store = Store::default();
        let stamp = Stamp {
            origin,
            ..Stamp::default()
        };
        store.apply(&Entry {
            at: LogIndex(1),
            stamp,
            command: command.clone(),
        });
        let consensus = Consensus::new(ConsensusStart {
            id: 1,
            members: Members::of_voters(&[1]),
            hard_state: HardState::default(),
            applied_index: 1,
            applied_term: 1,
            entries: Vec::new(),
            entropy: ChaCha12Rng::seed_from_u64(1),
        });
        let mut context = WriteContext {
            now: Duration::ZERO,
            consensus: &mut consensus.expect("starts"),
            apply: &Apply::new(store),
            leader_state: &mut LeaderState::default(),
            rivals: Rivals::None,
        };
        let mut writes = Writes::new(Admission::new(
            ChaCha12Rng::seed_from_u64(1),
            0,
            Default::default(),
        ));
        writes.set_disk_space(DiskSpace::Low, Duration::ZERO, Duration::ZERO);
        for (origin, is_done) in [(origin, true), (None, false)] {
            let requester = Some(Requester::Server(2));
            let options = Write::default();
            writes.propose(
                &mut context,
                PendingWrite {
                    requester,
                    command: command.clone(),
                    options,
                    origin,
                    deadline: None,
                },
            );
            assert_eq!(
                writes.next_answer().map(|answer| answer.result.is_ok()),
                Some(is_done)
            );
        }
    }

    #[test]
    fn a_queued_write_is_refused_once_its_requester_has_given_up() {
        let mut writes = Writes::new(Admission::new(
            ChaCha12Rng::seed_from_u64(1),
            0,
            Default::default(),
        ));
        let command = Command::Kv(KvCommand::Delete("a".into()));
        for number in 1..=3 {
            let requester = Some(Requester::Server(number));
            let origin = Some(Origin {
                process: number,
                sequence: 1,
                answered: 0,
            });
            let deadline = (number < 3).then(|| Duration::from_secs(number));
            let command = command.clone();
            let options = Write::default();
            writes.proposals.queue(
                PendingWrite {
                    requester,
                    command,
                    options,
                    origin,
                    deadline,
                },
                1 << 10,
            );
        }
        writes.refuse_late(Duration::from_secs(1));
        let refused: Vec<WriteAnswer> = std::iter::from_fn(|| writes.next_answer()).collect();
        assert_eq!(refused.len(), 1);
        assert_eq!(refused[0].requester, Requester::Server(1));
        assert_eq!(refused[0].result, Err(ClusterError::Overloaded));
    }
}
