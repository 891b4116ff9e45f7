//! Watches the server that a client agent uses: when it is asked for its status, and when another
//! one is tried too.
//!
//! A server that hangs, or whose machine has lost its power, closes no connection: only its silence
//! tells. One that answers may still be unable to finish a request, for example without the leader.

use std::time::Duration;

/// The time between two questions for the status.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
/// A server that has not answered a request for this time is asked at once. It may be waiting for a
/// leader, or be gone.
pub(super) const SLOW_AFTER: Duration = Duration::from_millis(500);
/// A server that is silent for this time after the question may be gone: another one is tried.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(1);
/// A server that is silent for this time is given up, even if no other one is there.
pub(super) const GONE_AFTER: Duration = Duration::from_secs(3);
/// A server that answers, but has not finished a request for this time, may be unable to: another
/// one is tried. If that does not help either, all may be busy, and the time doubles.
pub(super) const UNDONE_FIRST: Duration = Duration::from_millis(2_500);
const UNDONE_LONGEST: Duration = Duration::from_secs(60);

/// How the current server seems to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerState {
    /// It answers.
    Works,
    /// It may be gone, or unable to finish a request: another one is tried too.
    Doubtful,
    /// It has been silent for too long: it is given up.
    Gone,
}

/// The watch over the current server.
#[derive(Debug)]
pub(super) struct ServerWatch {
    /// When the server is asked next.
    ask_at: Duration,
    asked_at: Duration,
    question: Option<Question>,
    /// The next time at which an unfinished request counts, and the wait after that.
    undone_at: Duration,
    undone_wait: Duration,
}

/// A question for the status that has no answer.
#[derive(Debug)]
struct Question {
    number: u64,
    /// When the server was last heard, or asked.
    heard_at: Duration,
    /// True once another server is tried.
    is_doubted: bool,
}

impl Default for ServerWatch {
    fn default() -> ServerWatch {
        ServerWatch {
            ask_at: Duration::ZERO,
            asked_at: Duration::ZERO,
            question: None,
            undone_at: Duration::ZERO,
            undone_wait: UNDONE_FIRST,
        }
    }
}

impl ServerWatch {
    /// There is another server now, or none.
    pub fn restart(&mut self, now: Duration) {
        self.question = None;
        self.ask_at = now;
    }

    /// Ask the server for its status by this time.
    pub fn ask_by(&mut self, at: Duration) {
        self.ask_at = self.ask_at.min(at);
    }

    /// The server has sent its status by itself, which postpones the next status request.
    pub fn reported(&mut self, now: Duration) {
        if self.question.is_none() && self.ask_at > now {
            self.ask_at = now + STATUS_INTERVAL;
        }
    }

    /// The server has sent something.
    pub fn heard(&mut self, now: Duration) {
        if let Some(question) = &mut self.question {
            question.heard_at = now;
        }
    }

    /// The server has answered a question for its status; false if it was not this one.
    pub fn answered(&mut self, number: u64) -> bool {
        self.question
            .take_if(|question| question.number == number)
            .is_some()
    }

    /// The number of a question to send now, if one is due. `oldest` is when the oldest unfinished
    /// request began.
    pub fn ask(&mut self, now: Duration, oldest: Option<Duration>, number: u64) -> Option<u64> {
        if self.question.is_some() || self.ask_due(oldest) > now {
            return None;
        }
        self.question = Some(Question {
            number,
            heard_at: now,
            is_doubted: false,
        });
        self.asked_at = now;
        self.ask_at = now + STATUS_INTERVAL;
        Some(number)
    }

    /// When the server is to be asked. Each slow request leads to one question.
    fn ask_due(&self, oldest: Option<Duration>) -> Duration {
        let slow_at = oldest.map(|began_at| began_at + SLOW_AFTER);
        let slow_at = slow_at.filter(|slow_at| *slow_at > self.asked_at);
        slow_at.map_or(self.ask_at, |slow_at| slow_at.min(self.ask_at))
    }

    fn undone_due(&self, oldest: Option<Duration>) -> Option<Duration> {
        oldest.map(|began_at| (began_at + UNDONE_FIRST).max(self.undone_at))
    }

    pub fn judge(&mut self, now: Duration, oldest: Option<Duration>) -> ServerState {
        if let Some(question) = &mut self.question {
            if question.heard_at + GONE_AFTER <= now {
                return ServerState::Gone;
            }
            if question.heard_at + SILENT_AFTER <= now && !question.is_doubted {
                question.is_doubted = true;
                return ServerState::Doubtful;
            }
        }
        if self.undone_due(oldest).is_some_and(|due| due <= now) {
            // If no request is left from the last wait, the other server helped.
            let has_helped = oldest.is_some_and(|began_at| began_at >= self.undone_at);
            let wait = if has_helped {
                UNDONE_FIRST
            } else {
                self.undone_wait
            };
            self.undone_at = now + wait;
            self.undone_wait = (wait * 2).min(UNDONE_LONGEST);
            return ServerState::Doubtful;
        }
        ServerState::Works
    }

    /// When the next of these is due.
    pub fn next_deadline(&self, oldest: Option<Duration>) -> Duration {
        let next = match &self.question {
            None => self.ask_due(oldest),
            Some(question) if question.is_doubted => question.heard_at + GONE_AFTER,
            Some(question) => question.heard_at + SILENT_AFTER,
        };
        self.undone_due(oldest).map_or(next, |due| due.min(next))
    }
}
