//! Decides whether a client that has given up was waiting for an instance that hangs, or merely for
//! a slow response such as a long poll. HTTP requests and TCP connections share this rule.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use super::services::now;
use super::tally::{Fault, FaultKind, Tally};
use crate::target::TargetHistory;

/// A client that gives up after waiting this long may have met a timeout. One that leaves sooner
/// has merely cancelled its request, as clients with hedged requests do.
pub const PATIENCE_MIN: Duration = Duration::from_millis(500);
/// An instance that has responded this recently does not hang, however short a client's wait was.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// A client that has stopped waiting for a response.
pub(super) struct Departure {
    pub at: Duration,
    pub waited: Duration,
    /// True if the route is known to respond. That decides about an instance that has never
    /// responded itself, which may otherwise serve only long polls or a one-way protocol.
    pub has_route_responded: bool,
}

impl Departure {
    /// Returns a fault if `instance` has stopped responding.
    pub fn fault(&self, instance: &TargetHistory) -> Option<Fault> {
        let Departure { at, waited, .. } = *self;
        let hangs = match instance.responded_at() {
            Some(responded_at) => at.saturating_sub(responded_at) > waited.max(SILENCE_MIN),
            None => self.has_route_responded,
        };
        if !hangs || waited < PATIENCE_MIN {
            return None;
        }
        let text = format!(
            "the instance at {} has stopped responding: a client gave up after {waited:.1?}",
            instance.address()
        );
        Some(Fault::new(FaultKind::TimedOut, text))
    }
}

/// Follows a TCP connection until the instance's first byte, which counts as its response.
pub(super) struct FirstResponse<'a> {
    instance: TargetHistory,
    /// The tally that has counted the connection as served.
    served_in: Option<&'a Tally>,
    stage: Cell<Stage>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Neither side has sent anything.
    Idle,
    /// Only the client has sent data, most recently at this time.
    Waiting(Duration),
    Over,
}

impl FirstResponse<'_> {
    pub fn new(instance: TargetHistory, served_in: Option<&Tally>) -> FirstResponse<'_> {
        FirstResponse {
            instance,
            served_in,
            stage: Cell::new(Stage::Idle),
        }
    }

    /// Call this with the result of each read from the client.
    pub fn note_client_read(&self, result: Result<usize, &io::Error>) {
        match (self.stage.get(), result) {
            (Stage::Over, _) => {}
            (_, Ok(1..)) => self.stage.set(Stage::Waiting(now())),
            (Stage::Idle, _) => self.stage.set(Stage::Over),
            (Stage::Waiting(since), _) => {
                self.stage.set(Stage::Over);
                self.note_departure(since);
            }
        }
    }

    /// Call this with the result of the first read from the instance.
    pub fn note_instance_read(&self, result: Result<usize, &io::Error>) {
        self.stage.set(Stage::Over);
        if let Ok(1..) = result {
            self.instance.note_response(now());
        }
    }

    fn note_departure(&self, waiting_since: Duration) {
        let at = now();
        let departure = Departure {
            at,
            waited: at.saturating_sub(waiting_since),
            // A tally counts a TCP connection as served without any response.
            has_route_responded: false,
        };
        if let Some(tally) = self.served_in
            && let Some(fault) = departure.fault(&self.instance)
        {
            tally.count_failed_late(fault);
        }
    }
}
