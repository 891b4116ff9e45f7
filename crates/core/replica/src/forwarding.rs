//! The writes and signals of this server's clients while another server leads, or none does.
//!
//! They are sent to the leader, again if an answer is missing, and to each new leader. A write
//! carries its [`Origin`], so that the cluster applies it once. A client agent gives its writes an
//! origin of its own, because it may send them to another server too.
//!
//! The client gets the answer when this server has applied the write too. With a full or stalled
//! disk that may never happen. Then the server asks for the outcome, and answers with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_state::Outcome;
use tribune_state::codec::encoded_bytes;
use tribune_state::stamp::Origin;

use crate::leader::proposals::PENDING_BYTES_MAX;
use crate::message::{LeaderAnswer, LeaderRequest, LeaderResponse};
use crate::request_types::{ClusterError, LeaderWork, Priority, RequestId, SignalOutcome};

/// A request is sent again after this time without an answer: the network may have lost it.
const RESEND_AFTER: Duration = Duration::from_secs(2);

/// The same while this server does not apply entries: the leader tells the outcome of a write only
/// if it gets the write again. The time doubles with each attempt, since a write may be large.
const RESEND_AFTER_IF_STUCK: Duration = Duration::from_millis(200);

/// The outcome of a write waits for this time until this server has applied the write.
const OUTCOME_WAIT: Duration = Duration::from_millis(500);

/// A new leader answers no request until it has committed an entry. A server that does not learn of
/// that, because it is far behind, sends its requests after this time.
pub(crate) const READY_AFTER: Duration = Duration::from_millis(500);

/// Identifies a request: the process of its [`Origin`], and its sequence there.
type RequestKey = (u64, u64);

/// The requests of this server's clients that need the leader.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// Identifies this start of the server.
    process: u64,
    last_number: u64,
    /// The numbers of all requests without an answer, also of those that this server carries out.
    unanswered: BTreeSet<u64>,
    waiting: BTreeMap<RequestKey, WaitingRequest>,
    waiting_bytes: usize,
    /// The waiting requests that must be sent next.
    unsent: BTreeSet<RequestKey>,
    /// The leader that got the requests, and its term.
    leader: (u64, u64),
    leader_since: Duration,
    /// Outcomes of writes that this server has not applied yet, by log index, and when they came.
    outcomes: BTreeMap<(u64, RequestId), (Duration, Outcome)>,
    /// The last entry of a write that was answered before this server had applied it.
    answered_at: u64,
}

#[derive(Debug)]
struct WaitingRequest {
    request: RequestId,
    work: LeaderWork,
    /// For a write of a client agent: the last of its writes that needs no answer any more.
    answered: u64,
    bytes: usize,
    /// After this time without a leader, the request fails.
    deadline: Duration,
    sent_at: Option<Duration>,
    /// How often it was sent to the current leader.
    attempts: u32,
    /// True if an earlier leader may have written it.
    is_uncertain: bool,
}

impl WaitingRequest {
    fn new(
        request: RequestId,
        work: LeaderWork,
        deadline: Duration,
        is_uncertain: bool,
    ) -> WaitingRequest {
        let bytes = encoded_bytes(&work);
        let sent_at = None;
        let attempts = 0;
        let answered = 0;
        WaitingRequest {
            request,
            work,
            answered,
            bytes,
            deadline,
            sent_at,
            attempts,
            is_uncertain,
        }
    }

    /// The error of a write that has no answer.
    fn lost(&self) -> ClusterError {
        if self.is_uncertain || self.attempts > 0 {
            ClusterError::LeadershipLost
        } else {
            ClusterError::NoLeader
        }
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

/// A request that this server carries out, since it leads now.
pub(crate) struct OwnRequest {
    pub request: RequestId,
    pub work: LeaderWork,
    /// Identifies a write.
    pub origin: Origin,
}

impl Forwarding {
    /// `process` is a random number, different at each start.
    pub fn new(process: u64) -> Forwarding {
        Forwarding {
            process,
            ..Forwarding::default()
        }
    }

    /// The last entry of a write that was answered before this server had applied it. Its clients
    /// must not read an older state.
    pub fn answered_at(&self) -> u64 {
        self.answered_at
    }

    /// Identifies this start of the server.
    pub fn process(&self) -> u64 {
        self.process
    }

    /// The origin of a new write that this server carries out.
    pub fn begin(&mut self) -> Origin {
        self.last_number += 1;
        self.unanswered.insert(self.last_number);
        self.origin(self.last_number)
    }

    /// To be called when the client of a write has its answer.
    pub fn end(&mut self, origin: Origin) {
        if origin.process == self.process {
            self.unanswered.remove(&origin.sequence);
        }
    }

    fn origin(&self, number: u64) -> Origin {
        Origin {
            process: self.process,
            sequence: number,
            answered: self.answered(),
        }
    }

    /// All requests up to this number have an answer.
    fn answered(&self) -> u64 {
        self.unanswered
            .first()
            .map_or(self.last_number, |first| first - 1)
    }

    /// Adds a request of a client, with the origin that a client agent gave it. Returns a refusal
    /// if too many wait, or the end of an earlier copy of the same request.
    pub fn add(
        &mut self,
        request: RequestId,
        work: LeaderWork,
        origin: Option<Origin>,
        deadline: Duration,
    ) -> Option<ClientAnswer> {
        let waiting = WaitingRequest::new(request, work, deadline, false);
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

    /// Takes back a request that the next leader must answer, such as a write that this server had
    /// in its log when it lost its leadership.
    pub fn take_back(
        &mut self,
        origin: Origin,
        request: RequestId,
        work: LeaderWork,
        deadline: Duration,
    ) -> Option<ClientAnswer> {
        self.insert(origin, WaitingRequest::new(request, work, deadline, true))
    }

    /// Adds a request. A newer copy replaces an earlier one, whose client agent has lost its
    /// connection.
    fn insert(&mut self, origin: Origin, mut waiting: WaitingRequest) -> Option<ClientAnswer> {
        waiting.answered = origin.answered;
        self.waiting_bytes += waiting.bytes;
        let key = (origin.process, origin.sequence);
        self.unsent.insert(key);
        let earlier = self.waiting.insert(key, waiting)?;
        self.waiting_bytes -= earlier.bytes;
        if let Some(waiting) = self.waiting.get_mut(&key) {
            waiting.is_uncertain |= earlier.is_uncertain || earlier.attempts > 0;
        }
        let error = ClusterError::LeadershipLost;
        Some(ClientAnswer::failed(earlier.request, &earlier.work, error))
    }

    /// Sets the leader, with its term. A new one gets all requests.
    pub fn set_leader(&mut self, now: Duration, leader: (u64, u64), leader_wait: Duration) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.leader_since = now;
        self.unsent = self.waiting.keys().copied().collect_set();
        for waiting in self.waiting.values_mut() {
            if leader.0 != 0 {
                waiting.deadline = waiting.deadline.max(now + leader_wait);
            }
            waiting.is_uncertain |= waiting.attempts > 0;
            waiting.attempts = 0;
        }
    }

    /// How long the leader has led.
    pub fn leader_age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.leader_since)
    }

    /// True if requests wait to be sent to the leader.
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// The requests to send to the leader now.
    pub fn take_unsent(&mut self, now: Duration) -> Vec<LeaderRequest> {
        let term = self.leader.1;
        let own_answered = self.answered();
        let mut requests = Vec::new();
        for key in std::mem::take(&mut self.unsent) {
            let Some(waiting) = self.waiting.get_mut(&key) else {
                continue;
            };
            let (process, number) = key;
            let answered = if process == self.process {
                own_answered
            } else {
                waiting.answered
            };
            waiting.sent_at = Some(now);
            waiting.attempts += 1;
            let remaining = waiting.deadline.saturating_sub(now).as_millis();
            let remaining_ms = u64::try_from(remaining).unwrap_or(u64::MAX);
            let work = waiting.work.clone();
            requests.push(LeaderRequest {
                process,
                number,
                answered,
                term,
                remaining_ms,
                work,
            });
        }
        requests
    }

    /// Removes all waiting requests, since this server leads now.
    pub fn take_all(&mut self) -> Vec<OwnRequest> {
        self.unsent.clear();
        self.waiting_bytes = 0;
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let requests = waiting.map(|((process, sequence), waiting)| OwnRequest {
            request: waiting.request,
            work: waiting.work,
            origin: if process == self.process {
                self.origin(sequence)
            } else {
                Origin {
                    process,
                    sequence,
                    answered: waiting.answered,
                }
            },
        });
        requests.collect()
    }

    /// Removes the write of an entry that this server applies now, if a client waits for it here.
    pub fn take(&mut self, origin: &Origin) -> Option<RequestId> {
        self.remove((origin.process, origin.sequence))
            .map(|waiting| waiting.request)
    }

    /// Processes an answer of the leader. Returns it for the client, unless the client must wait
    /// until this server has applied the write.
    pub fn receive(
        &mut self,
        now: Duration,
        applied: u64,
        response: LeaderResponse,
    ) -> Option<ClientAnswer> {
        let waiting = self.remove((response.process, response.number))?;
        let request = waiting.request;
        let lost = waiting.lost();
        Some(match (&waiting.work, response.result) {
            (LeaderWork::Write(..), Ok(LeaderAnswer::Write { outcome, at })) => {
                if at > applied {
                    self.outcomes.insert((at, request), (now, outcome));
                    return None;
                }
                ClientAnswer::Write(request, Ok(outcome))
            }
            (LeaderWork::Signal(_), Ok(LeaderAnswer::Signal(outcome))) => {
                ClientAnswer::Signal(request, Ok(outcome))
            }
            // If the leader got the request twice, it may refuse one and write the other.
            (work, Err(error)) if waiting.attempts <= 1 => {
                ClientAnswer::failed(request, work, error)
            }
            (work, _) => ClientAnswer::failed(request, work, lost),
        })
    }

    fn remove(&mut self, key: RequestKey) -> Option<WaitingRequest> {
        let waiting = self.waiting.remove(&key)?;
        self.waiting_bytes -= waiting.bytes;
        self.unsent.remove(&key);
        let (process, number) = key;
        if process == self.process {
            self.unanswered.remove(&number);
        }
        Some(waiting)
    }

    /// The answers of writes that this server has applied now.
    pub fn applied(&mut self, applied: u64) -> Vec<ClientAnswer> {
        let mut answers = Vec::new();
        while let Some(first) = self.outcomes.first_entry()
            && first.key().0 <= applied
        {
            let ((_, request), (_, outcome)) = first.remove_entry();
            answers.push(ClientAnswer::Write(request, Ok(outcome)));
        }
        answers
    }

    /// The answers of writes that this server has not applied in time. Publish
    /// [`Forwarding::answered_at`] before them. `is_stuck` is true if it applies nothing for a
    /// while.
    pub fn overdue(&mut self, now: Duration, is_stuck: bool) -> Vec<ClientAnswer> {
        if self.outcomes.is_empty() {
            return Vec::new();
        }
        let is_due = |came_at: Duration| is_stuck || came_at + OUTCOME_WAIT <= now;
        let due = self
            .outcomes
            .extract_if(.., |_, (came_at, _)| is_due(*came_at));
        let answers = due.map(|((at, request), (_, outcome))| {
            self.answered_at = self.answered_at.max(at);
            ClientAnswer::Write(request, Ok(outcome))
        });
        answers.collect()
    }

    /// Fails the requests that waited too long, and prepares others to be sent again. `is_stuck`
    /// is true if this server applies nothing for a while, because of its disk.
    pub fn tick(&mut self, now: Duration, is_stuck: bool) -> Vec<ClientAnswer> {
        if self.waiting.is_empty() {
            return Vec::new();
        }
        let is_late = |waiting: &WaitingRequest| waiting.deadline <= now;
        let late = self.waiting.iter().filter(|(_, waiting)| is_late(waiting));
        let late: Vec<RequestKey> = late.map(|(key, _)| *key).collect();
        let failed = late
            .into_iter()
            .filter_map(|key| self.remove(key))
            .map(|waiting| ClientAnswer::failed(waiting.request, &waiting.work, waiting.lost()));
        let failed = failed.collect();
        let resend_after = |attempts: u32| {
            let doubled = RESEND_AFTER_IF_STUCK * (1 << attempts.saturating_sub(1).min(8));
            if is_stuck {
                doubled.min(RESEND_AFTER)
            } else {
                RESEND_AFTER
            }
        };
        let is_lost = |waiting: &WaitingRequest| {
            waiting
                .sent_at
                .is_some_and(|at| at + resend_after(waiting.attempts) <= now)
        };
        let lost = self.waiting.iter().filter(|(_, waiting)| is_lost(waiting));
        self.unsent.extend(lost.map(|(key, _)| *key));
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
