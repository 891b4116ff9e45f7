//! Watches the server that a client agent uses: decides when to ask it for its status, and when to
//! try another server as well.
//!
//! A server that hangs, or whose machine has lost power, closes no connection, so only its silence
//! reveals the failure. A server that answers may still be unable to finish a request, for example
//! because it cannot reach the leader.
//!
//! So two things are timed: the server's silence after a status request, and the age of the agent's
//! oldest unanswered ordinary request, such as a read or a write. The parameter `oldest_began_at`
//! is the start of that ordinary request, or `None` if none is open.

use std::time::Duration;

/// The time between two routine status requests.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
/// If a request has had no answer for this long, the server is asked for its status at once. The
/// server may be waiting for a leader, or may be gone.
pub(super) const SLOW_AFTER: Duration = Duration::from_millis(500);
/// A server that is silent for this long after a status request may be gone, so another is tried.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(1);
/// If a server stays silent for this long after a status request, the agent closes the connection,
/// even if no other server is available.
pub(super) const GONE_AFTER: Duration = Duration::from_secs(3);
/// If a request has had no answer for this long, the agent tries another server, even if the
/// current one replies to status requests. If the request still gets no answer, all servers may be
/// busy, so the wait doubles before each further switch.
pub(super) const UNFINISHED_FIRST: Duration = Duration::from_millis(2_500);
/// The upper limit of the doubling wait between server switches while a request stays unanswered.
const UNFINISHED_LONGEST: Duration = Duration::from_secs(60);

/// Tells the agent what to do next about its current server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerState {
    /// The agent need not act. Either the server seems healthy, or `ServerWatch::judge` has already
    /// reported the current problem as `Suspect`, and the agent is trying another server.
    Works,
    /// The server is silent, or has left a request unanswered for too long. The agent connects to
    /// another server, and sends the outstanding requests there too.
    Suspect,
    /// The server has been silent for too long, and its connection is closed.
    Gone,
}

/// Tracks whether the current server responds and makes progress.
#[derive(Debug)]
pub(super) struct ServerWatch {
    /// When the next routine status request is due.
    next_ask_at: Duration,
    /// When the last status request was sent.
    last_asked_at: Duration,
    pending: Option<StatusRequest>,
    /// The earliest time at which an unanswered request may make the agent switch servers again.
    backoff_ends_at: Duration,
    /// When a request stays unanswered, the agent switches to another server. This is how long it
    /// will wait after the next such switch before it may switch again. The wait doubles with each
    /// switch.
    next_backoff: Duration,
}

/// A status request that the server has not answered yet.
#[derive(Debug)]
struct StatusRequest {
    /// The id of this status request. The server includes it in its reply.
    number: u64,
    /// The start of the server's silence. This is the time when the status request was sent, and it
    /// moves forward whenever any message arrives from the server.
    heard_at: Duration,
    /// True once the server's silence has made the agent try another server.
    is_suspected: bool,
}

impl Default for ServerWatch {
    fn default() -> ServerWatch {
        ServerWatch {
            next_ask_at: Duration::ZERO,
            last_asked_at: Duration::ZERO,
            pending: None,
            backoff_ends_at: Duration::ZERO,
            next_backoff: UNFINISHED_FIRST,
        }
    }
}

impl ServerWatch {
    /// Forgets the pending status request and makes a new one due immediately. Call this when the
    /// connection to the current server was replaced or closed.
    pub fn restart(&mut self, now: Duration) {
        self.pending = None;
        self.next_ask_at = now;
    }

    /// Makes sure that the server is asked for its status no later than `at`.
    pub fn ask_by(&mut self, at: Duration) {
        self.next_ask_at = self.next_ask_at.min(at);
    }

    /// Called when the server has sent its status without being asked. The agent then has no need
    /// to ask soon, so its next status request is moved to `STATUS_INTERVAL` from now. This also
    /// overrides an earlier time that was set with `ask_by`.
    ///
    /// Nothing changes if a status request is already due, or is waiting for its answer.
    pub fn reported(&mut self, now: Duration) {
        if self.pending.is_none() && self.next_ask_at > now {
            self.next_ask_at = now + STATUS_INTERVAL;
        }
    }

    /// Notes that the server has sent a message of any kind, so it is not silent.
    pub fn heard(&mut self, now: Duration) {
        if let Some(pending) = &mut self.pending {
            pending.heard_at = now;
        }
    }

    /// Handles a status reply. Returns false if it does not belong to the pending status request.
    pub fn answered(&mut self, number: u64) -> bool {
        self.pending
            .take_if(|pending| pending.number == number)
            .is_some()
    }

    /// Decides whether to ask the server for its status now. If so, records a pending status
    /// request with the id `number`, and returns that id.
    pub fn ask(
        &mut self,
        now: Duration,
        oldest_began_at: Option<Duration>,
        number: u64,
    ) -> Option<u64> {
        if self.pending.is_some() || self.ask_due(oldest_began_at) > now {
            return None;
        }
        self.pending = Some(StatusRequest {
            number,
            heard_at: now,
            is_suspected: false,
        });
        self.last_asked_at = now;
        self.next_ask_at = now + STATUS_INTERVAL;
        Some(number)
    }

    /// Returns when the agent should next ask the server for its status. It asks at regular
    /// intervals. It also asks as soon as a request has had no answer for `SLOW_AFTER`, to find out
    /// quickly whether the server is gone or has no leader.
    fn ask_due(&self, oldest_began_at: Option<Duration>) -> Duration {
        let Some(began_at) = oldest_began_at else {
            return self.next_ask_at;
        };
        let slow_at = began_at + SLOW_AFTER;
        let has_asked_since = slow_at <= self.last_asked_at;
        if has_asked_since {
            self.next_ask_at
        } else {
            slow_at.min(self.next_ask_at)
        }
    }

    /// Returns when an unanswered request that started at `began_at` makes the agent try another
    /// server.
    fn switch_due(&self, began_at: Duration) -> Duration {
        (began_at + UNFINISHED_FIRST).max(self.backoff_ends_at)
    }

    /// Decides whether the agent should keep using its current server. On `ServerState::Suspect`,
    /// the caller keeps the connection open, but also sends its requests to another server.
    ///
    /// Each `Suspect` makes the agent open a connection, so it is not returned on every call:
    ///
    /// - If the server ignores the agent's periodic status request, `Suspect` is returned once. If
    ///   the silence continues, the result becomes `Gone`.
    /// - If an ordinary request stays unanswered, `Suspect` is returned repeatedly, to try one
    ///   server after another. The pauses grow, because all servers may simply be busy.
    pub fn judge(&mut self, now: Duration, oldest_began_at: Option<Duration>) -> ServerState {
        if let Some(pending) = &mut self.pending {
            if pending.heard_at + GONE_AFTER <= now {
                return ServerState::Gone;
            }
            if pending.heard_at + SILENT_AFTER <= now && !pending.is_suspected {
                pending.is_suspected = true;
                return ServerState::Suspect;
            }
        }
        if let Some(began_at) = oldest_began_at
            && self.switch_due(began_at) <= now
        {
            self.start_backoff(now, began_at);
            return ServerState::Suspect;
        }
        ServerState::Works
    }

    /// Starts the pause that must pass before the agent switches servers again. `began_at` is the
    /// start of the unanswered request that has caused the current switch.
    fn start_backoff(&mut self, now: Duration, began_at: Duration) {
        // The pause between switches of server doubles while requests keep going unanswered. But if
        // the unanswered request began after the previous pause had ended, treat it as a separate
        // incident, and start again with the shortest pause.
        let is_new_problem = began_at >= self.backoff_ends_at;
        if is_new_problem {
            self.next_backoff = UNFINISHED_FIRST;
        }
        self.backoff_ends_at = now + self.next_backoff;
        self.next_backoff = (self.next_backoff * 2).min(UNFINISHED_LONGEST);
    }

    /// Returns the next time at which the agent may have to poll the server's status (`ask`), or
    /// check whether the server has failed (`judge`).
    pub fn next_deadline(&self, oldest_began_at: Option<Duration>) -> Duration {
        let next = match &self.pending {
            None => self.ask_due(oldest_began_at),
            Some(pending) if pending.is_suspected => pending.heard_at + GONE_AFTER,
            Some(pending) => pending.heard_at + SILENT_AFTER,
        };
        oldest_began_at.map_or(next, |began_at| self.switch_due(began_at).min(next))
    }
}
