//! Follows one HTTP request to its end, for the `Tally` that counts it and for the debug log.
//!
//! Invariant: a request is counted at most once, because counting it takes the tally out.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::{Response, Version};
use tracing::Level;

use super::body::{GRPC_STATUS, GRPC_UNAVAILABLE};
use super::refusal::Refusal;
use super::services::now;
use super::tally::{Fault, FaultKind, Tally, is_failure_status};

/// A client that gives up after waiting this long may have met a timeout. One that leaves sooner
/// has merely cancelled its request, as clients with hedged requests do.
pub const PATIENCE_MIN: Duration = Duration::from_millis(500);

pub(super) struct Progress {
    /// Identifies the request in the debug log. It is `None` while that log is off.
    pub number: Option<u64>,
    tally: RefCell<Option<Arc<Tally>>>,
    /// When the client began to wait, which is when the request got its first tally.
    waiting_since: Cell<Duration>,
    /// How many requests the tally had served when it was chosen.
    served_before: Cell<u64>,
}

impl Progress {
    #[inline]
    pub fn begin() -> Progress {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);
        let is_logged = tracing::enabled!(Level::DEBUG);
        Progress {
            number: is_logged.then(|| NEXT_NUMBER.fetch_add(1, Relaxed)),
            tally: RefCell::new(None),
            waiting_since: Cell::new(Duration::ZERO),
            served_before: Cell::new(0),
        }
    }

    /// Chooses the tally that will count the request, in place of any earlier one.
    #[inline]
    pub fn count_in(&self, tally: &Arc<Tally>) {
        self.served_before.set(tally.served_total());
        if self.tally.replace(Some(tally.clone())).is_none() {
            self.waiting_since.set(now());
        }
    }

    pub fn is_counted(&self) -> bool {
        self.tally.borrow().is_some()
    }

    /// Counts the request as served now, whatever its response will be.
    #[inline]
    pub fn end_as_served(&self) {
        if let Some(tally) = self.tally.take() {
            tally.count_served();
        }
    }

    /// Counts a response from an instance or from the handler.
    #[inline]
    pub fn end_with_response<B>(&self, response: &Response<B>) {
        let status = response.status();
        if is_failure_status(status) {
            let kind = FaultKind::Status(status.as_u16());
            self.end_as_failed(|| Fault::new(kind, format!("the response was {status}")));
        } else if response.version() == Version::HTTP_2 && is_grpc_unavailable(response) {
            let text = "the response had the gRPC status UNAVAILABLE";
            self.end_as_failed(|| Fault::new(FaultKind::Other, text));
        } else {
            self.end_as_served();
        }
    }

    /// Counts an error response of the balancer itself.
    pub fn end_with_refusal(&self, refusal: &Refusal) {
        let Some(tally) = self.tally.take() else {
            return;
        };
        match refusal.fault() {
            Some(fault) => tally.count_failed(fault),
            None => tally.count_refused(),
        }
    }

    /// Counts a failure if the client has left after a long wait, during which its route has served
    /// no other request. A route that serves others works, and this request was merely a slow one,
    /// such as a long poll. Without other requests, that looks the same as an instance that hangs.
    ///
    /// `since_upload` is the time since the request's body was complete, if it has one.
    pub fn note_departure(&self, since_upload: Option<Duration>) {
        if !self.is_counted() {
            return;
        }
        let since_routing = now().saturating_sub(self.waiting_since.get());
        let waited = since_routing.min(since_upload.unwrap_or(Duration::MAX));
        tracing::debug!(request = self.number, ?waited, "the client stopped waiting");
        if waited >= PATIENCE_MIN && !self.has_served_others() {
            let text = format!("a client gave up after waiting {waited:.1?} for a response");
            self.end_as_failed(|| Fault::new(FaultKind::TimedOut, text));
        } else {
            // The client may have closed only its sending side, so its response is still counted.
            // But its wait is over, however late the end of its connection is noticed.
            self.waiting_since.set(Duration::MAX);
        }
    }

    fn has_served_others(&self) -> bool {
        let tally = self.tally.borrow();
        tally
            .as_ref()
            .is_some_and(|tally| tally.served_total() != self.served_before.get())
    }

    #[cold]
    fn end_as_failed(&self, fault: impl FnOnce() -> Fault) {
        if let Some(tally) = self.tally.take() {
            tally.count_failed(fault());
        }
    }
}

pub(super) fn is_grpc_unavailable<B>(response: &Response<B>) -> bool {
    response
        .headers()
        .get(GRPC_STATUS)
        .is_some_and(|code| code == GRPC_UNAVAILABLE)
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;

    #[test]
    fn a_refusal_of_the_method_or_the_version_is_not_a_failure() {
        for (status, failed) in [(500, 1), (501, 0), (503, 1), (505, 0)] {
            let tally = Arc::default();
            let progress = Progress::begin();
            progress.count_in(&tally);
            progress.end_with_refusal(&Refusal::new(StatusCode::from_u16(status).unwrap(), ""));
            assert_eq!(tally.take().unwrap().failed, failed, "{status}");
        }
    }
}
