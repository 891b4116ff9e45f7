//! The requests of a client agent to the servers: when they are sent, when again, and which of
//! them share one. `connections` chooses the server, and `watch` notices when it does not help.
//!
//! While a server is in doubt, another one gets a copy of its requests, and the first answer
//! counts. The servers apply a write once, however many of them get it.
//!
//! `W` wakes a caller. The caller drives everything with the time since the agent started, and
//! carries out the effects in order.
//! Invariants: only a stream has more than one answer. Identical waiting queries are sent once.

mod connections;
mod effect;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

pub use self::connections::DIAL_LONGEST;
use self::connections::{ClosedConnection, Connections};
pub use self::effect::{
    AnsweredRequest, ConnectionId, Failure, RequestKind, SentRequest, ServerEffect,
};
use self::watch::{ServerState, ServerWatch};

/// Identifies a caller of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    number: u64,
    caller: u64,
}

/// How often a request may lose its connection. One that ends its connection each time must not do
/// that to all servers forever.
const LOSSES_MAX: u32 = 4;
/// How often a server without a leader is asked whether it has one.
const LEADERLESS_ASK_INTERVAL: Duration = Duration::from_secs(1);
/// A server ends a waiting query after this time even without a change. It is then sent again.
pub const WAIT_MAX: Duration = Duration::from_secs(600);

/// The requests of a client agent that have no answer yet.
#[derive(Debug)]
pub struct ServerRequests<W> {
    connections: Connections,
    requests: BTreeMap<u64, Request<W>>,
    /// The waiting queries by their content.
    waits: BTreeMap<Bytes, u64>,
    /// The writes that have no answer.
    writes: BTreeSet<u64>,
    last_number: u64,
    bytes: usize,
    /// The requests by their deadlines.
    deadlines: BTreeSet<(Duration, u64)>,
    /// How long a request waits for a server.
    server_wait: Duration,
    watch: ServerWatch,
    effects: Vec<ServerEffect<W>>,
}

#[derive(Debug)]
struct Request<W> {
    kind: RequestKind,
    body: Bytes,
    callers: BTreeMap<u64, W>,
    /// When it began, or when a part of its answer arrived.
    begun_at: Duration,
    /// The connections that have it.
    sent_to: BTreeSet<ConnectionId>,
    /// How often it was sent, without the times that it was declined.
    sends: u32,
    /// How often it was lost with the last connection that had it.
    losses: u32,
    deadline: Option<Duration>,
}

impl<W> ServerRequests<W> {
    /// `server_wait` is the time that a request waits for a server.
    pub fn new(server_wait: Duration, seed: [u8; 32]) -> ServerRequests<W> {
        ServerRequests {
            connections: Connections::new(seed),
            requests: BTreeMap::new(),
            waits: BTreeMap::new(),
            writes: BTreeSet::new(),
            last_number: 0,
            bytes: 0,
            deadlines: BTreeSet::new(),
            server_wait,
            watch: ServerWatch::default(),
            effects: Vec::new(),
        }
    }

    /// The same for another datacenter. While all its servers have failed, every request fails at
    /// once: callers have somewhere else to go.
    #[must_use]
    pub fn to_remote(mut self) -> ServerRequests<W> {
        self.connections.is_remote = true;
        self
    }

    /// The effects since the last call, in order.
    pub fn take_effects(&mut self) -> Vec<ServerEffect<W>> {
        std::mem::take(&mut self.effects)
    }

    /// The size of all requests without an answer.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if the agent has a connection to a server.
    pub fn is_connected(&self) -> bool {
        self.connections.current().is_some()
    }

    /// True if this connection gets the requests.
    fn is_current(&self, connection: ConnectionId) -> bool {
        self.connections.current() == Some(connection)
    }

    /// The server that gets the requests.
    pub fn current_server(&self) -> Option<SocketAddr> {
        self.connections.current_server()
    }

    /// True if every server has failed.
    pub fn is_unreachable(&self) -> bool {
        self.connections.is_unreachable()
    }

    /// The time of the next call of [`ServerRequests::tick`], unless something happens before.
    pub fn next_deadline(&self) -> Option<Duration> {
        let first = self.deadlines.first().map(|(deadline, _)| *deadline);
        let watch = self
            .is_connected()
            .then(|| self.watch.next_deadline(self.oldest()));
        [first, watch, self.connections.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Sets the addresses of all servers. Connections to other clusters' servers end at once.
    pub fn set_servers(
        &mut self,
        now: Duration,
        servers: BTreeSet<SocketAddr>,
        foreign: &BTreeSet<SocketAddr>,
    ) {
        self.connections.set_servers(now, servers);
        for connection in self.connections.to(foreign) {
            self.give_up(now, connection);
        }
        self.tick(now);
    }

    /// Adds a request of a caller.
    pub fn begin(&mut self, now: Duration, kind: RequestKind, body: Bytes, caller: W) -> Ticket {
        self.last_number += 1;
        let caller_number = self.last_number;
        let shared = if kind == RequestKind::Wait {
            self.waits.get(&body)
        } else {
            None
        };
        if let Some(number) = shared.copied()
            && let Some(request) = self.requests.get_mut(&number)
        {
            request.callers.insert(caller_number, caller);
            return Ticket {
                number,
                caller: caller_number,
            };
        }
        let number = caller_number;
        match kind {
            RequestKind::Wait => drop(self.waits.insert(body.clone(), number)),
            RequestKind::Write | RequestKind::Sync => drop(self.writes.insert(number)),
            RequestKind::Read | RequestKind::Once | RequestKind::Stale | RequestKind::Stream => {}
        }
        self.bytes += body.len();
        let callers = BTreeMap::from([(caller_number, caller)]);
        let begun_at = now;
        let sent_to = BTreeSet::new();
        let sends = 0;
        let losses = 0;
        let deadline = None;
        let request = Request {
            kind,
            body,
            callers,
            begun_at,
            sent_to,
            sends,
            losses,
            deadline,
        };
        self.requests.insert(number, request);
        self.set_deadline(number, now + self.server_wait);
        self.send(now, number);
        if !self.waits_for_server(kind) && self.connections.is_unreachable() {
            self.fail(number);
        }
        Ticket {
            number,
            caller: caller_number,
        }
    }

    /// Removes a caller that has gone. Without others, its request is cancelled.
    pub fn leave(&mut self, ticket: Ticket) {
        let Some(request) = self.requests.get_mut(&ticket.number) else {
            return;
        };
        request.callers.remove(&ticket.caller);
        if request.callers.is_empty()
            && let Some(request) = self.remove(ticket.number)
        {
            self.cancel(ticket.number, request.sent_to);
        }
    }

    /// A message has arrived. So the server is not silent, even if its status waits behind long
    /// answers.
    pub fn received(&mut self, now: Duration, connection: ConnectionId) {
        if self.connections.current() == Some(connection) {
            self.watch.heard(now);
        }
    }

    /// A part of an answer has arrived: the rest has more time. False if nobody waits for it.
    pub fn received_part(&mut self, now: Duration, connection: ConnectionId, number: u64) -> bool {
        let request = self.requests.get_mut(&number);
        let request = request.filter(|request| request.sent_to.contains(&connection));
        let Some(request) = request else { return false };
        request.begun_at = now;
        self.set_deadline(number, now + self.answer_wait());
        true
    }

    /// None if nobody waits for the request.
    pub fn kind(&self, number: u64) -> Option<RequestKind> {
        self.requests.get(&number).map(|request| request.kind)
    }

    /// The caller of a stream that this connection has.
    pub fn stream(&self, connection: ConnectionId, number: u64) -> Option<&W> {
        let request = self.requests.get(&number)?;
        let is_stream =
            request.kind == RequestKind::Stream && request.sent_to.contains(&connection);
        request.callers.values().next().filter(|_| is_stream)
    }

    /// A server has sent its status unasked. False if that does not count: a server that the agent
    /// has left may be cut off from the leader.
    ///
    /// A routine report saves a question. News of another leader moves no timer, because all agents
    /// of a server get it at once. They would then ask, and look for another server, in step.
    pub fn reported_status(
        &mut self,
        now: Duration,
        connection: ConnectionId,
        has_same_leader: bool,
    ) -> bool {
        let counts = self.is_current(connection);
        if counts && has_same_leader && !self.connections.is_doubted() {
            self.watch.reported(now);
        }
        counts
    }

    /// The server has answered the question for its status.
    pub fn answered_status(&mut self, now: Duration, number: u64, has_leader: bool) {
        if !self.watch.answered(number) {
            return;
        }
        self.connections.set_has_leader(now, has_leader);
        if !has_leader {
            self.watch.ask_by(now + LEADERLESS_ASK_INTERVAL);
            // Each server waits for a leader, and clients must not wait for the sum.
            self.fail_due(now + self.answer_wait() - self.server_wait);
        }
        self.tick(now);
    }

    /// A server has answered. Returns the callers; none if nobody waits for the answer.
    pub fn answered(
        &mut self,
        connection: ConnectionId,
        number: u64,
    ) -> Option<AnsweredRequest<W>> {
        self.requests
            .get(&number)
            .filter(|request| request.sent_to.contains(&connection))?;
        let mut request = self.remove(number)?;
        request.sent_to.remove(&connection);
        self.cancel(number, request.sent_to);
        self.release(connection);
        let is_uncertain = request.sends > 1;
        Some(AnsweredRequest {
            callers: request.callers.into_values().collect(),
            is_uncertain,
        })
    }

    /// A server has refused a request, or could not finish it. The same as
    /// [`ServerRequests::answered`], unless another server works on it too.
    pub fn refused(&mut self, connection: ConnectionId, number: u64) -> Option<AnsweredRequest<W>> {
        let request = self.requests.get_mut(&number)?;
        if request.sent_to.len() > 1 && request.sent_to.remove(&connection) {
            self.release(connection);
            return None;
        }
        self.answered(connection, number)
    }

    /// The same if that server has certainly not carried it out, and never will.
    pub fn declined(
        &mut self,
        connection: ConnectionId,
        number: u64,
    ) -> Option<AnsweredRequest<W>> {
        let request = self.requests.get_mut(&number)?;
        if request.sent_to.len() > 1 && request.sent_to.contains(&connection) {
            request.sends -= 1;
        }
        self.refused(connection, number)
    }

    /// A waiting query has ended without a change: it goes on.
    pub fn unchanged(&mut self, now: Duration, connection: ConnectionId, number: u64) {
        if let Some(request) = self.requests.get_mut(&number)
            && request.sent_to.remove(&connection)
        {
            self.send(now, number);
        }
    }

    /// The status has changed: asks for it at the next [`ServerRequests::tick`].
    pub fn refresh_status(&mut self, now: Duration) {
        self.watch.ask_by(now);
    }

    /// A connection is open. It gets all requests from now on.
    pub fn connected(&mut self, now: Duration, connection: ConnectionId) {
        let was_doubted = self.connections.is_doubted();
        let Some(earlier) = self.connections.connected(now, connection) else {
            self.effects.push(ServerEffect::Close(connection));
            return;
        };
        self.watch.restart(now);
        self.fail_streams(|_| true);
        let mut moved = Vec::new();
        for (number, request) in &mut self.requests {
            if request.kind == RequestKind::Wait {
                request.sent_to.clear();
            }
            // What the earlier server works on may end there, unless it is in doubt. A waiting
            // query would take too long.
            if was_doubted && request.kind != RequestKind::Once || request.sent_to.is_empty() {
                moved.push(*number);
            }
        }
        moved.into_iter().for_each(|number| self.send(now, number));
        earlier
            .into_iter()
            .for_each(|earlier| self.release(earlier));
        self.tick(now);
    }

    /// A connection has ended, or could not be opened.
    pub fn closed(&mut self, now: Duration, connection: ConnectionId) {
        if self.connections.closed(now, connection) == ClosedConnection::Current {
            self.watch.restart(now);
        }
        self.fail_streams(|other| other == connection);
        let mut lost = Vec::new();
        let answer_wait = self.answer_wait();
        for (number, request) in &mut self.requests {
            if request.sent_to.remove(&connection) && request.sent_to.is_empty() {
                request.losses += 1;
                let may_repeat = request.losses < LOSSES_MAX && request.kind != RequestKind::Once;
                let wait = if may_repeat {
                    self.server_wait
                } else {
                    Duration::ZERO
                };
                lost.push((*number, (now + wait).min(request.begun_at + answer_wait)));
            }
        }
        for (number, deadline) in lost {
            self.set_deadline(number, deadline);
        }
        if self.connections.is_unreachable() {
            let impatient = self
                .requests
                .iter()
                .filter(|(_, it)| !self.waits_for_server(it.kind));
            let impatient: Vec<u64> = impatient.map(|(number, _)| *number).collect();
            impatient.into_iter().for_each(|number| self.fail(number));
        }
        self.fail_due(now);
        self.send_all(now);
        self.tick(now);
    }

    /// Does what is due.
    pub fn tick(&mut self, now: Duration) {
        self.fail_due(now);
        let oldest = self.oldest();
        if let Some(connection) = self.connections.current() {
            match self.watch.judge(now, oldest) {
                ServerState::Works => {}
                ServerState::Doubtful => self.connections.doubt(now),
                ServerState::Gone => return self.give_up(now, connection),
            }
            if let Some(number) = self.watch.ask(now, oldest, self.last_number + 1) {
                self.last_number = number;
                self.effects
                    .push(ServerEffect::AskStatus(connection, number));
            }
        }
        if let Some(late) = self.connections.late(now) {
            return self.give_up(now, late);
        }
        if let Some((connection, address)) = self.connections.dial(now) {
            self.effects
                .push(ServerEffect::Connect(connection, address));
        }
    }

    fn waits_for_server(&self, kind: RequestKind) -> bool {
        kind.waits() && !self.connections.is_remote
    }

    fn give_up(&mut self, now: Duration, connection: ConnectionId) {
        self.effects.push(ServerEffect::Close(connection));
        self.closed(now, connection);
    }

    /// How long a request waits for its answer. The server may also wait for a leader.
    fn answer_wait(&self) -> Duration {
        self.server_wait * 2
    }

    /// When the oldest request began that a server should have answered.
    fn oldest(&self) -> Option<Duration> {
        let oldest = self.deadlines.first().map(|(deadline, _)| *deadline);
        oldest.map(|deadline| deadline.saturating_sub(self.answer_wait()))
    }

    /// Fails the requests whose deadlines are not later than this.
    fn fail_due(&mut self, until: Duration) {
        while let Some((deadline, number)) = self.deadlines.first().copied()
            && deadline <= until
        {
            self.fail(number);
        }
    }

    /// Ends the streams of these connections. The servers have ended them, or soon will.
    fn fail_streams(&mut self, is_lost: impl Fn(ConnectionId) -> bool) {
        let streams = self
            .requests
            .iter_mut()
            .filter(|(_, it)| it.kind == RequestKind::Stream);
        let lost = streams.filter_map(|(number, request)| {
            request
                .sent_to
                .extract_if(.., |id| is_lost(*id))
                .next()
                .map(|_| *number)
        });
        Vec::from_iter(lost)
            .into_iter()
            .for_each(|number| self.fail(number));
    }

    fn fail(&mut self, number: u64) {
        let Some(request) = self.remove(number) else {
            return;
        };
        let failure = if request.sends > 0 {
            Failure::Lost
        } else {
            Failure::Unreachable
        };
        self.cancel(number, request.sent_to);
        let callers = request.callers.into_values();
        self.effects
            .extend(callers.map(|caller| ServerEffect::Fail(caller, failure)));
    }

    /// Tells these servers that nobody waits for a request any more.
    fn cancel(&mut self, number: u64, sent_to: BTreeSet<ConnectionId>) {
        for connection in sent_to {
            self.effects.push(ServerEffect::Cancel(connection, number));
            self.release(connection);
        }
    }

    /// Sets the time after which a request fails. A waiting query never does: its callers leave.
    fn set_deadline(&mut self, number: u64, deadline: Duration) {
        let request = self.requests.get_mut(&number);
        let Some(request) = request.filter(|request| request.kind.ends()) else {
            return;
        };
        if let Some(earlier) = request.deadline.replace(deadline) {
            self.deadlines.remove(&(earlier, number));
        }
        self.deadlines.insert((deadline, number));
    }

    /// Ends a connection that another one has replaced, once it has no request.
    fn release(&mut self, connection: ConnectionId) {
        let is_used = || {
            self.requests
                .values()
                .any(|request| request.sent_to.contains(&connection))
        };
        if self.connections.is_replaced(connection) && !is_used() {
            self.connections.forget(connection);
            self.effects.push(ServerEffect::Close(connection));
        }
    }

    fn send_all(&mut self, now: Duration) {
        let unsent = self
            .requests
            .iter()
            .filter(|(_, request)| request.sent_to.is_empty());
        let unsent: Vec<u64> = unsent.map(|(number, _)| *number).collect();
        unsent.into_iter().for_each(|number| self.send(now, number));
    }

    fn send(&mut self, now: Duration, number: u64) {
        let Some(connection) = self.connections.current() else {
            return;
        };
        let answered = self
            .writes
            .first()
            .map_or(self.last_number, |first| first - 1);
        let answer_wait = self.answer_wait();
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        request.sent_to.insert(connection);
        request.sends = request.sends.saturating_add(1);
        let deadline = request.begun_at + answer_wait;
        let remaining = deadline.saturating_sub(now);
        let remaining = if request.kind.ends() {
            remaining
        } else {
            WAIT_MAX
        };
        let sent = SentRequest {
            number,
            answered,
            remaining,
            body: request.body.clone(),
        };
        self.effects.push(ServerEffect::Send(connection, sent));
        self.set_deadline(number, deadline);
    }

    fn remove(&mut self, number: u64) -> Option<Request<W>> {
        let request = self.requests.remove(&number)?;
        self.bytes -= request.body.len();
        self.writes.remove(&number);
        if let Some(deadline) = request.deadline {
            self.deadlines.remove(&(deadline, number));
        }
        if request.kind == RequestKind::Wait {
            self.waits.remove(&request.body);
        }
        Some(request)
    }
}
