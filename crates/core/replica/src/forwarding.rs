//! Forwards the writes and signals of this server's clients while this server is not the leader. A
//! signal changes data that only the leader holds in memory, such as the renewal of a session.
//!
//! `add` queues a request, and `take_unsent` hands it out for sending. It is sent again if no
//! response arrives (`tick`), and to each new leader (`set_leader`). A write carries its
//! [`Origin`], so that the cluster applies it only once.
//!
//! A write normally ends when this server applies it (`take`). With a full or stalled disk that may
//! never happen, so the server asks the leader for the outcome (`receive`). It holds that outcome
//! back until it has applied the write after all (`applied`), or has waited too long (`overdue`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_state::Outcome;
use tribune_state::codec::encoded_bytes;
use tribune_state::stamp::Origin;

use crate::consensus::NO_LEADER;
use crate::leader::proposals::PENDING_BYTES_MAX;
use crate::message::{LeaderAnswer, LeaderRequest, LeaderResponse};
use crate::request_types::{ClusterError, LeaderWork, Priority, RequestId, SignalOutcome};

/// A request is sent again after this time without an answer: the network may have lost it.
const RESEND_AFTER: Duration = Duration::from_secs(2);

/// How soon a follower with a full or stalled disk first resends a forwarded write, to ask the
/// leader for its outcome. The interval is short so that the client is answered soon. It doubles
/// with each attempt, because resending a large write often would waste bandwidth.
const RESEND_AFTER_IF_STUCK: Duration = Duration::from_millis(200);

/// The maximum number of times that `RESEND_AFTER_IF_STUCK` is doubled.
const RESEND_DOUBLINGS_MAX: u32 = 8;

/// After the leader has reported the outcome of a write, the answer to the client waits at most
/// this long for this server to apply the write.
const OUTCOME_WAIT: Duration = Duration::from_millis(500);

/// The longest time that a follower holds back client requests after it learns of a new leader. It
/// normally forwards them once it has applied the new leader's first entry, which shows that the
/// leader is ready. A follower that is far behind uses this timeout instead.
pub(crate) const READY_AFTER: Duration = Duration::from_millis(500);

/// Identifies a request by the process id and the sequence number of its [`Origin`]. Messages to
/// and from the leader call the sequence number `number`.
type RequestKey = (u64, u64);

/// The requests of this server's clients that need the leader.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// The random id of this server's process, which changes at each start.
    process: u64,
    /// The sequence number of this server's newest request.
    last_sequence: u64,
    /// The sequence numbers of this server's requests that have no result yet. `begin` opens a
    /// number, and `remove` closes it when the request leaves `waiting`.
    ///
    /// A request that this server executes itself as the leader is not in `waiting`, but stays open
    /// until `end`, because it must be forwarded if this server loses leadership.
    open_sequences: BTreeSet<u64>,
    /// The requests that wait for the leader's response, whether they have been sent or not.
    waiting: BTreeMap<RequestKey, WaitingRequest>,
    /// The total encoded size of the `waiting` requests.
    waiting_bytes: usize,
    /// The waiting requests that must be sent next.
    unsent: BTreeSet<RequestKey>,
    /// The Raft id of the leader to which the requests are sent, or `NO_LEADER`.
    leader_id: u64,
    leader_term: u64,
    leader_since: Duration,
    /// The leader's outcomes of forwarded writes that this server has not applied yet, by log index
    /// and request.
    held_outcomes: BTreeMap<(u64, RequestId), HeldOutcome>,
    /// The highest log index of a write that this server has confirmed to a client without having
    /// applied it yet. Reads go to the leader until that index is applied, so that clients see
    /// their own writes.
    confirmed_ahead_index: u64,
}

/// The leader's outcome of a write that this server has forwarded. It is held back briefly, so that
/// this server can apply the write first and the client can then read what it wrote.
#[derive(Debug)]
struct HeldOutcome {
    arrived_at: Duration,
    outcome: Outcome,
}

#[derive(Debug)]
struct WaitingRequest {
    request: RequestId,
    work: LeaderWork,
    /// If this write came from a client agent, that agent has reported that it will never again
    /// retry any of its writes with a sequence number up to and including this value.
    agent_closed_through: u64,
    bytes: usize,
    /// The request fails at this time. Each new leader extends the deadline.
    deadline: Duration,
    /// When the request was last sent, to any leader. This only times the next resend. A change of
    /// leader need not reset it, because that marks the request for sending anyway.
    sent_at: Option<Duration>,
    /// How often the request was sent to the current leader.
    attempts: u32,
    /// True if the request may already be in the log. An earlier leader may have received it, or it
    /// may be a client agent's retry of a request that a leader has already been sent.
    may_be_in_log: bool,
}

impl WaitingRequest {
    fn new(
        request: RequestId,
        work: LeaderWork,
        deadline: Duration,
        may_be_in_log: bool,
    ) -> WaitingRequest {
        let bytes = encoded_bytes(&work);
        WaitingRequest {
            request,
            work,
            agent_closed_through: 0,
            bytes,
            deadline,
            sent_at: None,
            attempts: 0,
            may_be_in_log,
        }
    }

    /// True if a leader may have received the request, and so may have applied it.
    fn may_be_applied(&self) -> bool {
        self.may_be_in_log || self.attempts > 0
    }

    /// Returns the error for a request that got no answer. The error tells the client whether the
    /// write may have been applied (`LeadershipLost`) or was never sent (`NoLeader`).
    fn unanswered_error(&self) -> ClusterError {
        if self.may_be_applied() {
            ClusterError::LeadershipLost
        } else {
            ClusterError::NoLeader
        }
    }

    /// True if an error from the current leader can be passed on to the client. A leader that got
    /// the request twice may have refused one attempt and executed the other.
    ///
    /// Attempts with earlier leaders do not matter. If one had been committed, the current leader
    /// would have responded with its outcome instead of an error.
    fn is_leader_error_final(&self) -> bool {
        self.attempts <= 1
    }

    /// True if the request was sent, and has waited so long for an answer that it is sent again.
    fn needs_resend(&self, now: Duration, is_stuck: bool) -> bool {
        let Some(sent_at) = self.sent_at else {
            return false;
        };
        let interval = if is_stuck {
            let doublings = self.attempts.saturating_sub(1).min(RESEND_DOUBLINGS_MAX);
            (RESEND_AFTER_IF_STUCK * 2_u32.pow(doublings)).min(RESEND_AFTER)
        } else {
            RESEND_AFTER
        };
        sent_at + interval <= now
    }
}

/// The answer to a request of a client.
pub(crate) enum ClientAnswer {
    Write(RequestId, Result<Outcome, ClusterError>),
    Signal(RequestId, Result<SignalOutcome, ClusterError>),
}

impl ClientAnswer {
    fn failed(request: RequestId, work: &LeaderWork, error: ClusterError) -> ClientAnswer {
        match work {
            LeaderWork::Write(..) => ClientAnswer::Write(request, Err(error)),
            LeaderWork::Signal(_) => ClientAnswer::Signal(request, Err(error)),
        }
    }
}

/// A waiting request that this server executes itself, because it has become the leader.
pub(crate) struct OwnRequest {
    pub request: RequestId,
    pub work: LeaderWork,
    /// Identifies the write, so that it is applied only once.
    pub origin: Origin,
}

impl Forwarding {
    /// `process` is a random number that is different at each start of this server. It becomes part
    /// of the id of each forwarded write. Without it, the leader could mistake a new write for a
    /// retry of one that this server sent before it restarted.
    pub fn new(process: u64) -> Forwarding {
        Forwarding {
            process,
            ..Forwarding::default()
        }
    }

    /// Returns the highest log index of a write that this server has confirmed to a client before
    /// applying it. Later reads must not use an older state, or a client could miss its own write.
    pub fn answered_at(&self) -> u64 {
        self.confirmed_ahead_index
    }

    /// Returns the random id of this server's process, which changes at each start.
    pub fn process(&self) -> u64 {
        self.process
    }

    /// Returns a unique id for a new request, by which the cluster recognises retries.
    ///
    /// The request stays open, which means that this server may still retry it, until it has an
    /// outcome or has failed.
    pub fn begin(&mut self) -> Origin {
        self.last_sequence += 1;
        self.open_sequences.insert(self.last_sequence);
        self.own_origin(self.last_sequence)
    }

    /// Marks the request with the id `origin` as finished, after this server has carried it out as
    /// the leader. The cluster remembers requests in order to recognise retries. Later writes
    /// report in `Origin::answered` which requests are finished, so that the cluster can forget
    /// those.
    ///
    /// Ignores the ids that a client agent has assigned, because that agent tracks them itself.
    pub fn end(&mut self, origin: Origin) {
        if origin.process == self.process {
            self.open_sequences.remove(&origin.sequence);
        }
    }

    fn own_origin(&self, sequence: u64) -> Origin {
        Origin {
            process: self.process,
            sequence,
            answered: self.answered(),
        }
    }

    /// Returns the sequence number up to which all of this server's requests are closed, and so
    /// will not be retried. This is the value of `Origin::answered`.
    fn answered(&self) -> u64 {
        self.open_sequences
            .first()
            .map_or(self.last_sequence, |oldest_open| oldest_open - 1)
    }

    /// Queues a client's request, to be forwarded to the leader. `origin` is the unique id by which
    /// retries of the request are recognised. It is `None` unless the request came through a client
    /// agent that has already given it an id.
    ///
    /// Returns an error reply in two cases. If the queue is full, the reply is for this request. If
    /// this request is a retry that replaces a queued one, the reply is for the queued one.
    pub fn add(
        &mut self,
        request: RequestId,
        work: LeaderWork,
        origin: Option<Origin>,
        deadline: Duration,
    ) -> Option<ClientAnswer> {
        let may_be_in_log = false;
        let waiting = WaitingRequest::new(request, work, deadline, may_be_in_log);
        let bytes = self.waiting_bytes + waiting.bytes;
        if !Priority::of_work(&waiting.work).has_room(bytes, PENDING_BYTES_MAX) {
            return Some(ClientAnswer::failed(
                request,
                &waiting.work,
                ClusterError::Overloaded,
            ));
        }
        let origin = origin.unwrap_or_else(|| self.begin());
        self.insert(origin, waiting)
    }

    /// Queues a request that this server began to execute as the leader, but could not finish. The
    /// request will be forwarded to the next leader. An example is a write that was not committed
    /// yet when this server lost its leadership.
    pub fn take_back(
        &mut self,
        origin: Origin,
        request: RequestId,
        work: LeaderWork,
        deadline: Duration,
    ) -> Option<ClientAnswer> {
        let may_be_in_log = true;
        let waiting = WaitingRequest::new(request, work, deadline, may_be_in_log);
        self.insert(origin, waiting)
    }

    /// Queues a request. A client agent that loses its connection sends its request again, so the
    /// same request may already be waiting. In that case the new request replaces the old one, and
    /// an error answer for the old one is returned.
    fn insert(&mut self, origin: Origin, mut waiting: WaitingRequest) -> Option<ClientAnswer> {
        waiting.agent_closed_through = origin.answered;
        self.waiting_bytes += waiting.bytes;
        let key = (origin.process, origin.sequence);
        self.unsent.insert(key);
        let replaced = self.waiting.insert(key, waiting);
        replaced.map(|earlier| self.fail_replaced(key, &earlier))
    }

    /// Returns the error answer for `earlier`, a waiting request that a retry has replaced under
    /// `key`. If a leader may already have applied `earlier`, this also marks the retry as possibly
    /// being in the Raft log, because both stand for the same write.
    fn fail_replaced(&mut self, key: RequestKey, earlier: &WaitingRequest) -> ClientAnswer {
        self.waiting_bytes -= earlier.bytes;
        if let Some(replacement) = self.waiting.get_mut(&key) {
            replacement.may_be_in_log |= earlier.may_be_applied();
        }
        let error = ClusterError::LeadershipLost;
        ClientAnswer::failed(earlier.request, &earlier.work, error)
    }

    /// Sets the Raft id and the term of the leader. If they have changed, all waiting requests are
    /// sent again, and a new leader gets at least `leader_wait` to answer them.
    pub fn set_leader(&mut self, now: Duration, leader: (u64, u64), leader_wait: Duration) {
        let (leader_id, leader_term) = leader;
        if self.leader_id == leader_id && self.leader_term == leader_term {
            return;
        }
        self.leader_id = leader_id;
        self.leader_term = leader_term;
        self.leader_since = now;
        self.unsent = self.waiting.keys().copied().collect_set();
        for waiting in self.waiting.values_mut() {
            if leader_id != NO_LEADER {
                waiting.deadline = waiting.deadline.max(now + leader_wait);
            }
            waiting.may_be_in_log |= waiting.attempts > 0;
            waiting.attempts = 0;
        }
    }

    /// Returns how long ago this server learned of the current leader.
    pub fn leader_age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.leader_since)
    }

    /// True if requests wait to be sent to the leader.
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns the requests to send to the leader now, and marks them as sent.
    pub fn take_unsent(&mut self, now: Duration) -> Vec<LeaderRequest> {
        let term = self.leader_term;
        let own_closed_through = self.answered();
        let mut requests = Vec::new();
        for key in std::mem::take(&mut self.unsent) {
            let Some(waiting) = self.waiting.get_mut(&key) else {
                continue;
            };
            let (process, sequence) = key;
            let answered = if process == self.process {
                own_closed_through
            } else {
                waiting.agent_closed_through
            };
            waiting.sent_at = Some(now);
            waiting.attempts += 1;
            let remaining = waiting.deadline.saturating_sub(now).as_millis();
            let remaining_ms = u64::try_from(remaining).unwrap_or(u64::MAX);
            let work = waiting.work.clone();
            requests.push(LeaderRequest {
                process,
                number: sequence,
                answered,
                term,
                remaining_ms,
                work,
            });
        }
        requests
    }

    /// Removes and returns all waiting requests, for this server to execute now that it has become
    /// the leader. Each request counts as unfinished, and so may still be retried, until `end` is
    /// called for it.
    pub fn take_all(&mut self) -> Vec<OwnRequest> {
        self.unsent.clear();
        self.waiting_bytes = 0;
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let requests = waiting.map(|((process, sequence), waiting)| OwnRequest {
            request: waiting.request,
            work: waiting.work,
            origin: if process == self.process {
                self.own_origin(sequence)
            } else {
                Origin {
                    process,
                    sequence,
                    answered: waiting.agent_closed_through,
                }
            },
        });
        requests.collect()
    }

    /// Called when this server applies the write with this origin. If a client waits for the write
    /// here, removes the request and returns its id.
    pub fn take(&mut self, origin: &Origin) -> Option<RequestId> {
        self.remove((origin.process, origin.sequence))
            .map(|waiting| waiting.request)
    }

    /// Processes the leader's response to a forwarded request, and returns the answer for the
    /// client. `applied_index` is the last log index that this server has applied.
    ///
    /// Returns `None` if the request no longer waits. Also returns `None` if this server has not
    /// applied the write yet: `applied` or `overdue` then returns the answer later.
    pub fn receive(
        &mut self,
        now: Duration,
        applied_index: u64,
        response: LeaderResponse,
    ) -> Option<ClientAnswer> {
        let waiting = self.remove((response.process, response.number))?;
        let request = waiting.request;
        let unanswered_error = waiting.unanswered_error();
        match (&waiting.work, response.result) {
            (LeaderWork::Write(..), Ok(LeaderAnswer::Write { outcome, at }))
                if at > applied_index =>
            {
                let held = HeldOutcome {
                    arrived_at: now,
                    outcome,
                };
                self.held_outcomes.insert((at, request), held);
                None
            }
            (LeaderWork::Write(..), Ok(LeaderAnswer::Write { outcome, .. })) => {
                Some(ClientAnswer::Write(request, Ok(outcome)))
            }
            (LeaderWork::Signal(_), Ok(LeaderAnswer::Signal(outcome))) => {
                Some(ClientAnswer::Signal(request, Ok(outcome)))
            }
            (work, Err(error)) if waiting.is_leader_error_final() => {
                Some(ClientAnswer::failed(request, work, error))
            }
            (work, _) => Some(ClientAnswer::failed(request, work, unanswered_error)),
        }
    }

    /// Removes a request from the queue of forwarded requests, because it has finished or failed.
    /// This server will not send the request to the leader again.
    fn remove(&mut self, key: RequestKey) -> Option<WaitingRequest> {
        let waiting = self.waiting.remove(&key)?;
        self.waiting_bytes -= waiting.bytes;
        self.unsent.remove(&key);
        let (process, sequence) = key;
        if process == self.process {
            self.open_sequences.remove(&sequence);
        }
        Some(waiting)
    }

    /// Removes and returns the held answers to the writes that this server has now applied, which
    /// are those up to the log index `applied_index`.
    pub fn applied(&mut self, applied_index: u64) -> Vec<ClientAnswer> {
        let mut answers = Vec::new();
        while let Some(oldest) = self.held_outcomes.first_entry() {
            let (log_index, request) = *oldest.key();
            if log_index > applied_index {
                break;
            }
            answers.push(ClientAnswer::Write(request, Ok(oldest.remove().outcome)));
        }
        answers
    }

    /// Removes and returns the answers that have waited too long for this server to apply their
    /// writes. If `is_stuck` is true, this server cannot apply entries, so all held answers are
    /// returned.
    ///
    /// The caller must tell readers the index [`Forwarding::answered_at`] before it sends the
    /// answers, or a client's next read could miss its own write.
    pub fn overdue(&mut self, now: Duration, is_stuck: bool) -> Vec<ClientAnswer> {
        if self.held_outcomes.is_empty() {
            return Vec::new();
        }
        let due = self.held_outcomes.extract_if(.., |_, held| {
            is_stuck || held.arrived_at + OUTCOME_WAIT <= now
        });
        let mut answers = Vec::new();
        for ((log_index, request), held) in due {
            self.confirmed_ahead_index = self.confirmed_ahead_index.max(log_index);
            answers.push(ClientAnswer::Write(request, Ok(held.outcome)));
        }
        answers
    }

    /// Fails the requests whose deadline has passed, and marks unanswered ones to be sent again.
    /// `is_stuck` is true if this server cannot apply entries at present because of its disk.
    pub fn tick(&mut self, now: Duration, is_stuck: bool) -> Vec<ClientAnswer> {
        if self.waiting.is_empty() {
            return Vec::new();
        }

        let expired: Vec<RequestKey> = self
            .waiting
            .iter()
            .filter(|(_, waiting)| waiting.deadline <= now)
            .map(|(key, _)| *key)
            .collect();
        let mut failed = Vec::new();
        for key in expired {
            if let Some(waiting) = self.remove(key) {
                let error = waiting.unanswered_error();
                failed.push(ClientAnswer::failed(waiting.request, &waiting.work, error));
            }
        }

        for (key, waiting) in &self.waiting {
            if waiting.needs_resend(now, is_stuck) {
                self.unsent.insert(*key);
            }
        }
        failed
    }
}

#[cfg(test)]
mod tests {
    use tribune_state::kv::{KvCommand, KvSet};
    use tribune_state::{Command, SessionId, Source};

    use super::*;
    use crate::request_types::Signal;

    #[test]
    fn a_full_queue_refuses_writes_but_no_renewals() {
        let mut forwarding = Forwarding::new(1);
        let deadline = Duration::from_secs(7);
        let value = bytes::Bytes::from(vec![0; PENDING_BYTES_MAX / 4]);
        let set = || KvSet {
            key: "a".into(),
            value: value.clone(),
            flags: 0,
        };
        let write = || LeaderWork::Write(Command::Kv(KvCommand::Set(set())), Source::Http.into());
        for number in 0..3 {
            assert!(
                forwarding
                    .add(RequestId(number), write(), None, deadline)
                    .is_none()
            );
        }
        let refused = forwarding.add(RequestId(3), write(), None, deadline);
        assert!(matches!(
            refused,
            Some(ClientAnswer::Write(_, Err(ClusterError::Overloaded)))
        ));
        let renewal = LeaderWork::Signal(Signal::SessionRenew(SessionId(uuid::Uuid::nil())));
        assert!(
            forwarding
                .add(RequestId(4), renewal, None, deadline)
                .is_none()
        );
        let requests = forwarding.take_unsent(Duration::from_secs(2));
        let remaining: Vec<u64> = requests
            .iter()
            .map(|request| request.remaining_ms)
            .collect();
        assert_eq!(remaining, [5_000; 4]);
    }

    #[test]
    fn a_waiting_write_is_sent_again_after_twice_the_time() {
        let mut forwarding = Forwarding::new(1);
        let deadline = Duration::from_secs(7);
        let set = KvSet {
            key: "a".into(),
            value: b"1".to_vec().into(),
            flags: 0,
        };
        let write = LeaderWork::Write(Command::Kv(KvCommand::Set(set)), Source::Http.into());
        assert!(
            forwarding
                .add(RequestId(1), write, None, deadline)
                .is_none()
        );
        let mut sent = Vec::new();
        for now in (0..6_900).step_by(100) {
            forwarding.tick(Duration::from_millis(now), true);
            sent.extend(
                forwarding
                    .take_unsent(Duration::from_millis(now))
                    .iter()
                    .map(|_| now),
            );
        }
        assert_eq!(sent, [0, 200, 600, 1_400, 3_000, 5_000]);
    }

    #[test]
    fn a_write_of_a_client_agent_keeps_its_origin_and_a_newer_copy_replaces_it() {
        let mut forwarding = Forwarding::new(1);
        let deadline = Duration::from_secs(7);
        let set = KvSet {
            key: "a".into(),
            value: b"1".to_vec().into(),
            flags: 0,
        };
        let write = || {
            LeaderWork::Write(
                Command::Kv(KvCommand::Set(set.clone())),
                Source::Http.into(),
            )
        };
        let origin = Origin {
            process: 9,
            sequence: 1,
            answered: 0,
        };
        assert!(
            forwarding
                .add(RequestId(1), write(), None, deadline)
                .is_none()
        );
        assert!(
            forwarding
                .add(RequestId(2), write(), Some(origin), deadline)
                .is_none()
        );
        let sent = forwarding.take_unsent(Duration::ZERO);
        let keys: Vec<_> = sent
            .iter()
            .map(|request| (request.process, request.number))
            .collect();
        assert_eq!(keys, [(1, 1), (9, 1)]);
        let replaced = forwarding.add(RequestId(3), write(), Some(origin), deadline);
        let lost = Err(ClusterError::LeadershipLost);
        assert!(
            matches!(replaced, Some(ClientAnswer::Write(RequestId(2), result)) if result == lost)
        );
        assert_eq!(forwarding.take(&origin), Some(RequestId(3)));
        assert_eq!(forwarding.answered(), 0, "its own write has no answer yet");
    }
}
