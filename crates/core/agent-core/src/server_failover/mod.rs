//! Tracks a client agent's requests to the servers: when to send them, when to resend them, and
//! which callers share one. `connections` chooses the server, and `watch` notices when it fails.
//!
//! When the current server seems unhealthy ("suspected"), another one gets a copy of its requests,
//! and the first answer wins. The servers apply a write once, however many of them receive it.
//!
//! This module does no IO. Its owner, the driver, passes in the time since the agent started, and
//! carries out the effects in order. `W` is the handle with which the driver wakes a caller.
//! Invariants: only a stream has more than one answer. Identical blocking queries are sent once.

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

/// A handle that a caller gets when it starts a request to the servers. Several callers may share
/// one request, so it identifies both the request and the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The number of the request.
    number: u64,
    /// Identifies one of the request's callers, so that each can stop waiting on its own.
    caller: u64,
}

/// How often a request may lose its connection before it fails. A request that breaks every
/// connection must not go on doing that to all servers forever.
const LOSSES_MAX: u32 = 4;
/// How often a server without a leader is asked whether it has one.
const LEADERLESS_ASK_INTERVAL: Duration = Duration::from_secs(1);
/// A server ends a blocking query after this time even without a change. It is then sent again.
pub const WAIT_MAX: Duration = Duration::from_secs(600);

/// The requests of a client agent that have no answer yet.
#[derive(Debug)]
pub struct ServerRequests<W> {
    connections: Connections,
    /// The requests by their numbers.
    requests: BTreeMap<u64, Request<W>>,
    /// Maps the encoded body of each outstanding blocking query to its key in `requests`. Callers
    /// with identical queries can thus share one request.
    blocking_queries: BTreeMap<Bytes, u64>,
    /// The sequence numbers of the unanswered writes, including those of anti-entropy. The servers
    /// remember each write's result, so that a resent write is not applied twice. The agent tells
    /// them that they may forget the results of all writes below the lowest number here.
    writes: BTreeSet<u64>,
    /// The last id that was handed out. One counter provides the ids for requests, for the callers
    /// that wait on them, and for the agent's polls of the server's status.
    last_number: u64,
    /// The total size of the bodies in `requests`.
    bytes: usize,
    /// The deadline and the number of each request that has a deadline, earliest first.
    deadlines: BTreeSet<(Duration, u64)>,
    /// How long a request waits for a server to become reachable.
    server_wait: Duration,
    /// Decides when to ask the current server for its status, and whether it still works.
    watch: ServerWatch,
    effects: Vec<ServerEffect<W>>,
}

#[derive(Debug)]
struct Request<W> {
    kind: RequestKind,
    body: Bytes,
    callers: BTreeMap<u64, W>,
    /// When the request began, or when the latest part of its answer arrived.
    waiting_since: Duration,
    /// The connections on which the request was sent and still awaits an answer.
    sent_to: BTreeSet<ConnectionId>,
    /// How many times the request was sent to a server that may have carried it out. If this is
    /// more than one when an error arrives, the error does not prove that the request had no
    /// effect.
    attempts: u32,
    /// How many times this request has lost the last connection on which an answer could have
    /// arrived. The request fails when this count reaches `LOSSES_MAX`.
    losses: u32,
    /// The time at which the request fails with a timeout. `None` for blocking queries and streams.
    ///
    /// Once sent, a request has `answer_wait`, counted from `waiting_since`. While it is not sent,
    /// at first or after losing its connection, it has at most `server_wait` to find a server.
    deadline: Option<Duration>,
}

impl<W> ServerRequests<W> {
    /// `server_wait` is how long a request waits for a server to become reachable.
    pub fn new(server_wait: Duration, seed: [u8; 32]) -> ServerRequests<W> {
        ServerRequests {
            connections: Connections::new(seed),
            requests: BTreeMap::new(),
            blocking_queries: BTreeMap::new(),
            writes: BTreeSet::new(),
            last_number: 0,
            bytes: 0,
            deadlines: BTreeSet::new(),
            server_wait,
            watch: ServerWatch::default(),
            effects: Vec::new(),
        }
    }

    /// Marks the servers as belonging to another datacenter. If all of them are unreachable,
    /// requests then fail immediately instead of waiting, so that their callers can fail over
    /// elsewhere.
    #[must_use]
    pub fn to_remote(mut self) -> ServerRequests<W> {
        self.connections.is_remote = true;
        self
    }

    /// The effects since the last call, in order.
    pub fn take_effects(&mut self) -> Vec<ServerEffect<W>> {
        std::mem::take(&mut self.effects)
    }

    /// The total size of all unanswered requests.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if the agent has a connection to a server.
    pub fn is_connected(&self) -> bool {
        self.connections.current().is_some()
    }

    /// True if `connection` is the one on which the agent sends new requests. Other connections are
    /// either still being opened, or stay open only until their outstanding requests are answered.
    fn is_current(&self, connection: ConnectionId) -> bool {
        self.connections.current() == Some(connection)
    }

    /// The server that gets the requests.
    pub fn current_server(&self) -> Option<SocketAddr> {
        self.connections.current_server()
    }

    /// True if the current server seems unhealthy or has no leader, so another one may do better.
    pub fn is_server_suspected(&self) -> bool {
        self.connections.is_suspected()
    }

    /// True if every server has failed.
    pub fn is_unreachable(&self) -> bool {
        self.connections.is_unreachable()
    }

    /// When [`ServerRequests::tick`] must be called next, unless something else happens first.
    pub fn next_deadline(&self) -> Option<Duration> {
        let first_expiry = self.deadlines.first().map(|(deadline, _)| *deadline);
        let next_server_check = if self.is_connected() {
            Some(self.watch.next_deadline(self.oldest_waiting_since()))
        } else {
            None
        };
        [
            first_expiry,
            next_server_check,
            self.connections.next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Sets the addresses of all servers. Connections to the `foreign` servers, which belong to
    /// other clusters, are closed at once.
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

    /// Adds a caller's request and sends it. If it is a blocking query and an identical one is
    /// already outstanding, nothing is sent, and both callers get the same answer.
    pub fn begin(&mut self, now: Duration, kind: RequestKind, body: Bytes, caller: W) -> Ticket {
        self.last_number += 1;
        let caller_number = self.last_number;
        let identical_request = if kind == RequestKind::Wait {
            self.blocking_queries.get(&body)
        } else {
            None
        };
        if let Some(number) = identical_request.copied()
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
            // `Wait` is the kind of a blocking query.
            RequestKind::Wait => {
                self.blocking_queries.insert(body.clone(), number);
            }
            RequestKind::Write | RequestKind::Sync => {
                self.writes.insert(number);
            }
            RequestKind::Read | RequestKind::Once | RequestKind::Stale | RequestKind::Stream => {}
        }
        self.bytes += body.len();
        let request = Request {
            kind,
            body,
            callers: BTreeMap::from([(caller_number, caller)]),
            waiting_since: now,
            sent_to: BTreeSet::new(),
            attempts: 0,
            losses: 0,
            deadline: None,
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

    /// Removes a caller that has stopped waiting for its answer. Identical blocking queries share
    /// one request, so the request is cancelled only when its last caller leaves.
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

    /// Records that a message has arrived on `connection`. Any message proves that the server is
    /// alive, even if its reply to the agent's periodic status request is queued behind large
    /// answers.
    pub fn received(&mut self, now: Duration, connection: ConnectionId) {
        if self.is_current(connection) {
            self.watch.heard(now);
        }
    }

    /// Extends a request's deadline, because a part of its answer has arrived. Returns false if
    /// nobody waits for that answer on this connection.
    pub fn received_part(&mut self, now: Duration, connection: ConnectionId, number: u64) -> bool {
        let Some(request) = self.requests.get_mut(&number) else {
            return false;
        };
        if !request.sent_to.contains(&connection) {
            return false;
        }
        request.waiting_since = now;
        self.set_deadline(number, now + self.answer_wait());
        true
    }

    /// The kind of a request, or `None` if nobody waits for it.
    pub fn kind(&self, number: u64) -> Option<RequestKind> {
        self.requests.get(&number).map(|request| request.kind)
    }

    /// Returns the handle of the caller that consumes the streaming request `number`. Returns
    /// `None` if that request is not a stream, or does not run on `connection`.
    pub fn stream(&self, connection: ConnectionId, number: u64) -> Option<&W> {
        let request = self.requests.get(&number)?;
        let is_stream =
            request.kind == RequestKind::Stream && request.sent_to.contains(&connection);
        if !is_stream {
            return None;
        }
        request.callers.values().next()
    }

    /// Handles a cluster status that a server has sent without being asked. Returns false if the
    /// status must be ignored because it is not from the agent's current server. A previous server
    /// may be cut off from the leader.
    ///
    /// Normally, the status postpones the agent's next status poll. It does not if the leader has
    /// changed, because a server announces that to all of its agents at once. Their timers would
    /// fall into step, and they would all poll and switch servers at the same moment.
    pub fn reported_status(
        &mut self,
        now: Duration,
        connection: ConnectionId,
        has_same_leader: bool,
    ) -> bool {
        let is_current = self.is_current(connection);
        if is_current && has_same_leader && !self.connections.is_suspected() {
            self.watch.reported(now);
        }
        is_current
    }

    /// Handles a server's reply to a status request.
    pub fn answered_status(&mut self, now: Duration, number: u64, has_leader: bool) {
        let was_expected = self.watch.answered(number);
        if !was_expected {
            return;
        }
        self.connections.set_has_leader(now, has_leader);
        if !has_leader {
            self.watch.ask_by(now + LEADERLESS_ASK_INTERVAL);
            self.fail_older_than_server_wait(now);
        }
        self.tick(now);
    }

    /// Completes a request that a server has answered. Returns its callers, or `None` if nobody
    /// waits for the answer.
    pub fn answered(
        &mut self,
        connection: ConnectionId,
        number: u64,
    ) -> Option<AnsweredRequest<W>> {
        if !self.requests.get(&number)?.sent_to.contains(&connection) {
            return None;
        }
        let mut request = self.remove(number)?;
        request.sent_to.remove(&connection);
        self.cancel(number, request.sent_to);
        self.close_if_unused(connection);
        // If the request was sent more than once, a server may have carried out one of the copies,
        // even if this answer is an error.
        let is_uncertain = request.attempts > 1;
        Some(AnsweredRequest {
            callers: request.callers.into_values().collect(),
            is_uncertain,
        })
    }

    /// Handles a request that a server has refused or could not finish.
    ///
    /// If the request was also sent to another server that has not replied yet, this returns
    /// `None`, and the request keeps waiting. Otherwise, it acts like [`ServerRequests::answered`].
    pub fn refused(&mut self, connection: ConnectionId, number: u64) -> Option<AnsweredRequest<W>> {
        let request = self.requests.get_mut(&number)?;
        if request.sent_to.len() > 1 {
            let was_outstanding = request.sent_to.remove(&connection);
            if was_outstanding {
                self.close_if_unused(connection);
                return None;
            }
        }
        self.answered(connection, number)
    }

    /// Handles a server's reply that it has not carried out a request, and never will. Unlike with
    /// [`ServerRequests::refused`], this attempt does not make the request's outcome uncertain.
    pub fn declined(
        &mut self,
        connection: ConnectionId,
        number: u64,
    ) -> Option<AnsweredRequest<W>> {
        let request = self.requests.get_mut(&number)?;
        // `attempts` counts how often the request was sent to a server that may have carried it
        // out. When the final reply arrives, a count above 1 means that an error does not prove
        // that the request had no effect. So if we go on waiting for another server, take the
        // declined attempt out of the count.
        if request.sent_to.len() > 1 && request.sent_to.contains(&connection) {
            request.attempts -= 1;
        }
        self.refused(connection, number)
    }

    /// Sends a blocking query again, after it has timed out on the server without a change.
    pub fn unchanged(&mut self, now: Duration, connection: ConnectionId, number: u64) {
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        let was_outstanding = request.sent_to.remove(&connection);
        if was_outstanding {
            self.send(now, number);
        }
    }

    /// Makes the next [`ServerRequests::tick`] ask for the cluster's status, which has changed.
    pub fn refresh_status(&mut self, now: Duration) {
        self.watch.ask_by(now);
    }

    /// Handles a newly opened connection, which gets all requests from now on.
    pub fn connected(&mut self, now: Duration, connection: ConnectionId) {
        let was_suspected = self.connections.is_suspected();
        let Some(replaced) = self.connections.connected(now, connection) else {
            // The agent has abandoned this connection attempt in the meantime, so close the
            // connection.
            self.effects.push(ServerEffect::Close(connection));
            return;
        };
        self.watch.restart(now);
        self.fail_streams(|_| true);

        self.send_on_new_connection(now, was_suspected);

        if let Some(previous_connection) = replaced {
            self.close_if_unused(previous_connection);
        }
        self.tick(now);
    }

    /// Sends the blocking queries, and the requests that no server is working on, over a newly
    /// opened connection. If the previous server seemed unhealthy (`was_suspected`), its other
    /// unanswered requests are sent too, unless they must never be sent twice.
    fn send_on_new_connection(&mut self, now: Duration, was_suspected: bool) {
        let mut to_send = Vec::new();
        for (number, request) in &mut self.requests {
            // A blocking query moves to the new connection, because it could keep the old one open
            // for minutes. We send no cancellation to the old server, since closing the old
            // connection ends the query there.
            if request.kind == RequestKind::Wait {
                request.sent_to.clear();
            }
            // Requests other than blocking queries are left to finish on the previous server. But
            // if that server seemed unhealthy, send them to the new one as well, unless they must
            // never be sent twice.
            let needs_copy = was_suspected && request.kind != RequestKind::Once;
            if needs_copy || request.sent_to.is_empty() {
                to_send.push(*number);
            }
        }
        for number in to_send {
            self.send(now, number);
        }
    }

    /// Handles a connection that has closed or could not be opened, and resends its requests.
    pub fn closed(&mut self, now: Duration, connection: ConnectionId) {
        let closed = self.connections.closed(now, connection);
        if closed == ClosedConnection::Current {
            self.watch.restart(now);
        }
        self.fail_streams(|other| other == connection);

        self.detach_requests(now, connection);
        if self.connections.is_unreachable() {
            self.fail_those_that_cannot_wait();
        }
        self.fail_due(now);
        self.send_unsent(now);
        self.tick(now);
    }

    /// Removes a closed connection from all requests. A request that was waiting only on this
    /// connection gets a deadline by which it must be sent again. If resending is not allowed, the
    /// deadline is `now`, so that the request fails at once.
    fn detach_requests(&mut self, now: Duration, connection: ConnectionId) {
        let mut new_deadlines = Vec::new();
        let answer_wait = self.answer_wait();
        for (number, request) in &mut self.requests {
            let was_outstanding = request.sent_to.remove(&connection);
            if was_outstanding && request.sent_to.is_empty() {
                request.losses += 1;
                let may_repeat = request.losses < LOSSES_MAX && request.kind != RequestKind::Once;
                let resend_by = if may_repeat {
                    now + self.server_wait
                } else {
                    now
                };
                let answer_by = request.waiting_since + answer_wait;
                new_deadlines.push((*number, resend_by.min(answer_by)));
            }
        }
        for (number, deadline) in new_deadlines {
            self.set_deadline(number, deadline);
        }
    }

    /// Called when no server is reachable. Fails the requests that should not wait for one: stale
    /// reads, which the cache may answer instead, and anti-entropy's writes, which are retried
    /// anyway. If the servers are in another datacenter, all requests fail.
    fn fail_those_that_cannot_wait(&mut self) {
        let failing: Vec<u64> = self
            .requests
            .iter()
            .filter(|(_, request)| !self.waits_for_server(request.kind))
            .map(|(number, _)| *number)
            .collect();
        for number in failing {
            self.fail(number);
        }
    }

    /// Fails overdue requests, checks on the current server, and dials another one if that is due.
    pub fn tick(&mut self, now: Duration) {
        self.fail_due(now);
        if let Some(connection) = self.connections.current() {
            let oldest_waiting_since = self.oldest_waiting_since();
            match self.watch.judge(now, oldest_waiting_since) {
                ServerState::Works => {}
                ServerState::Suspect => self.connections.suspect(now),
                ServerState::Gone => return self.give_up(now, connection),
            }
            // Poll the server for its status if that is due, to find out whether it still responds.
            // The poll takes its id from the same counter as requests, so advance the counter if a
            // poll is sent.
            if let Some(number) = self
                .watch
                .ask(now, oldest_waiting_since, self.last_number + 1)
            {
                self.last_number = number;
                self.effects
                    .push(ServerEffect::AskStatus(connection, number));
            }
        }
        if let Some(overdue_dial) = self.connections.late(now) {
            return self.give_up(now, overdue_dial);
        }
        if let Some((connection, address)) = self.connections.dial(now) {
            self.effects
                .push(ServerEffect::Connect(connection, address));
        }
    }

    fn waits_for_server(&self, kind: RequestKind) -> bool {
        kind.waits_for_server() && !self.connections.is_remote
    }

    /// Closes a connection whose server has stopped responding, or has not accepted the connection
    /// in time.
    ///
    /// This function is recursive: `tick` calls it, and it calls `tick` again through `closed`. The
    /// recursion ends because each call removes one connection. `tick` may start a new connection,
    /// but that one cannot have timed out yet.
    fn give_up(&mut self, now: Duration, connection: ConnectionId) {
        self.effects.push(ServerEffect::Close(connection));
        self.closed(now, connection);
    }

    /// How long a request waits for its answer. This is twice `server_wait`, because the agent may
    /// first wait for a reachable server, and that server may then wait for a leader.
    fn answer_wait(&self) -> Duration {
        self.server_wait * 2
    }

    /// Returns the earliest `waiting_since` of the unanswered requests. Blocking queries and
    /// streams do not count, because they have no deadline.
    ///
    /// The time is computed from the earliest deadline, which for a sent request is `waiting_since`
    /// plus `answer_wait`. So the result is valid only while a server is connected, when all
    /// requests have been sent.
    fn oldest_waiting_since(&self) -> Option<Duration> {
        let (earliest_deadline, _) = self.deadlines.first()?;
        Some(earliest_deadline.saturating_sub(self.answer_wait()))
    }

    /// Fails the requests that have already waited for `server_wait`, when the server has no
    /// leader. The agent switches servers then, so a request could otherwise wait on each in turn.
    fn fail_older_than_server_wait(&mut self, now: Duration) {
        // Requests are sorted by deadline, not by age. A request has waited for `server_wait` if
        // its deadline is at least that much earlier than the deadline of a request that begins
        // now.
        let deadline_of_new_request = now + self.answer_wait();
        self.fail_due(deadline_of_new_request - self.server_wait);
    }

    /// Fails the requests whose deadline is at or before `until`.
    fn fail_due(&mut self, until: Duration) {
        while let Some((deadline, number)) = self.deadlines.first().copied()
            && deadline <= until
        {
            self.fail(number);
        }
    }

    /// Fails the streams on the connections that `is_lost` selects. The servers have ended those
    /// streams, or soon will.
    fn fail_streams(&mut self, is_lost: impl Fn(ConnectionId) -> bool) {
        let mut lost = Vec::new();
        for (number, request) in &mut self.requests {
            if request.kind != RequestKind::Stream {
                continue;
            }
            let lost_connection = request.sent_to.iter().copied().find(|id| is_lost(*id));
            if let Some(connection) = lost_connection {
                request.sent_to.remove(&connection);
                lost.push(*number);
            }
        }
        for number in lost {
            self.fail(number);
        }
    }

    fn fail(&mut self, number: u64) {
        let Some(request) = self.remove(number) else {
            return;
        };
        let may_have_run = request.attempts > 0;
        let failure = if may_have_run {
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
            self.close_if_unused(connection);
        }
    }

    /// Sets the time at which a request fails. Blocking queries and streams get no deadline,
    /// because their callers decide when to give up.
    fn set_deadline(&mut self, number: u64, deadline: Duration) {
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        if !request.kind.has_deadline() {
            return;
        }
        if let Some(earlier) = request.deadline.replace(deadline) {
            self.deadlines.remove(&(earlier, number));
        }
        self.deadlines.insert((deadline, number));
    }

    /// Closes a connection that another one has replaced, once no request is outstanding on it.
    fn close_if_unused(&mut self, connection: ConnectionId) {
        if !self.connections.is_replaced(connection) {
            return;
        }
        let is_used = self
            .requests
            .values()
            .any(|request| request.sent_to.contains(&connection));
        if !is_used {
            self.connections.forget(connection);
            self.effects.push(ServerEffect::Close(connection));
        }
    }

    fn send_unsent(&mut self, now: Duration) {
        let unsent = self
            .requests
            .iter()
            .filter(|(_, request)| request.sent_to.is_empty());
        let unsent: Vec<u64> = unsent.map(|(number, _)| *number).collect();
        for number in unsent {
            self.send(now, number);
        }
    }

    fn send(&mut self, now: Duration, number: u64) {
        let Some(connection) = self.connections.current() else {
            return;
        };
        // Writes are numbered in order. All writes up to and including this number are finished, so
        // let the server know that the agent will not ask for their results again.
        let answered_up_to = self
            .writes
            .first()
            .map_or(self.last_number, |first_unanswered| first_unanswered - 1);
        let answer_wait = self.answer_wait();
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        request.sent_to.insert(connection);
        request.attempts = request.attempts.saturating_add(1);
        let deadline = request.waiting_since + answer_wait;
        let remaining = if request.kind.has_deadline() {
            deadline.saturating_sub(now)
        } else {
            WAIT_MAX
        };
        let sent = SentRequest {
            number,
            answered: answered_up_to,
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
            self.blocking_queries.remove(&request.body);
        }
        Some(request)
    }
}
