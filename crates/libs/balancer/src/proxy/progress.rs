//! Follows one HTTP request, for the `Tally` that counts it and for the debug log.
//!
//! Invariant: a request is counted at most once, because counting it takes the tally out.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::body::Body;
use hyper::{Response, StatusCode, Version};
use tracing::Level;

use super::body::is_grpc_unavailable;
use super::refusal::Refusal;
use super::services::now;
use super::tally::{Fault, FaultKind, Tally, is_failure_status};
use crate::target::{Target, TargetHandle};

/// A streamed response counts as failed if it breaks off within this time. One that has lasted
/// longer may simply have ended because its instance stopped, as happens to watches and pooled
/// connections in every deployment.
const EARLY_BREAK_TIME_MAX: Duration = Duration::from_secs(2);

/// A client that gives up after waiting this long may have met its timeout. One that leaves sooner
/// has merely cancelled its request, as clients with hedged requests do.
pub const PATIENCE_MIN: Duration = Duration::from_millis(500);

pub(super) struct Progress {
    /// Identifies the request in the debug log. It is `None` while that log is off.
    pub number: Option<u64>,
    tally: RefCell<Option<Arc<Tally>>>,
    /// The latest attempt to get a response from an instance.
    wait: Cell<Option<Wait>>,
    has_client_left: Cell<bool>,
}

struct Wait {
    instance: TargetHandle,
    since: Duration,
}

impl Progress {
    #[inline]
    pub fn begin() -> Progress {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);
        let is_logged = tracing::enabled!(Level::DEBUG);
        Progress {
            number: is_logged.then(|| NEXT_NUMBER.fetch_add(1, Relaxed)),
            tally: RefCell::new(None),
            wait: Cell::new(None),
            has_client_left: Cell::new(false),
        }
    }

    /// Returns true if the steps of this request go to the debug log.
    #[inline]
    pub fn is_logged(&self) -> bool {
        self.number.is_some()
    }

    /// Chooses the tally that will count the request, in place of any earlier one.
    #[inline]
    pub fn count_in(&self, tally: Arc<Tally>) {
        self.tally.replace(Some(tally));
    }

    /// True if the request has a tally, and has not been counted yet.
    pub fn awaits_counting(&self) -> bool {
        self.tally.borrow().is_some()
    }

    /// Records that the request is being sent to `target`.
    #[inline]
    pub fn wait_for(&self, target: &Target, now: Duration) {
        self.wait.set(Some(Wait {
            instance: target.handle(),
            since: now,
        }));
    }

    /// Counts the request as served now, whatever its response will be. Returns its tally.
    #[inline]
    pub fn end_as_served(&self) -> Option<Arc<Tally>> {
        self.tally.take().inspect(|tally| tally.count_served())
    }

    /// Counts a response from an instance or from the handler. `version` is the client's HTTP
    /// version. Returns the tally if the request counts as served.
    #[inline]
    pub fn end_with_response<B>(
        &self,
        response: &Response<B>,
        version: Version,
    ) -> Option<Arc<Tally>> {
        let tally = self.tally.take()?;
        let status = response.status();
        tally.count_status(status);
        if is_failure_status(status) {
            tally.count_failed(self.fault_of_status(status));
            return None;
        }
        if version == Version::HTTP_2 && is_grpc_unavailable(response.headers()) {
            tally.count_failed(Fault::grpc_unavailable());
            return None;
        }
        tally.count_served();
        Some(tally)
    }

    /// Like [`Progress::end_with_response`], for a response whose body may still break off.
    #[inline]
    pub fn end_with_head(
        &self,
        response: &Response<impl Body>,
        version: Version,
    ) -> Option<ServedResponse> {
        let tally = self.end_with_response(response, version)?;
        Some(ServedResponse {
            sample_number: tally.sample_number(),
            tally,
            requested_at: self.wait.take()?.since,
            has_length: response.body().size_hint().exact().is_some(),
        })
    }

    /// Counts an error response of the balancer itself.
    pub fn end_with_refusal(&self, refusal: &Refusal) {
        let Some(tally) = self.tally.take() else {
            return;
        };
        tally.count_status(refusal.status);
        match refusal.fault() {
            Some(fault) => tally.count_failed(fault),
            None => tally.count_served(),
        }
    }

    /// Records that the client has stopped waiting. If it had waited at least `PATIENCE_MIN` for an
    /// instance, the request is counted as abandoned. Otherwise the request is counted when it
    /// ends, because the client may have closed only its sending side.
    ///
    /// `since_upload` is the time since the request's body was complete, if it has one.
    #[cold]
    pub fn note_departure(&self, since_upload: Option<Duration>) {
        // Only the first call counts: a client stops waiting when it closes its sending side, even
        // if it disconnects much later.
        let had_left = self.has_client_left.replace(true);
        if had_left {
            return;
        }
        let Some(wait) = self.wait.take() else {
            return;
        };
        let since_sending = now().saturating_sub(wait.since);
        let waited = since_sending.min(since_upload.unwrap_or(Duration::MAX));
        tracing::debug!(request = self.number, ?waited, "the client stopped waiting");
        if waited >= PATIENCE_MIN
            && let Some(tally) = self.tally.take()
        {
            let text = format!(
                "a client gave up after waiting {waited:.1?} for the instance at {}",
                wait.instance.address()
            );
            tally.count_abandoned(Fault::new(FaultKind::TimedOut, text));
        }
        self.wait.set(Some(wait));
    }

    #[cold]
    fn fault_of_status(&self, status: StatusCode) -> Fault {
        let text = match self.wait.take() {
            Some(Wait { instance, .. }) => {
                format!(
                    "the instance at {} responded with {status}",
                    instance.address()
                )
            }
            None => format!("the response was {status}"),
        };
        Fault::new(FaultKind::Status(status.as_u16()), text)
    }
}

/// A response that was counted as served when it began.
#[derive(Clone)]
pub struct ServedResponse {
    tally: Arc<Tally>,
    /// Identifies the sampling period of `tally` in which this response was counted as served.
    sample_number: u64,
    requested_at: Duration,
    /// True if the instance has announced the body's length, so that the body is not a stream.
    has_length: bool,
}

impl ServedResponse {
    /// Counts a TCP connection that has just reached its instance. It is treated like a stream.
    pub(super) fn count_connection(tally: Arc<Tally>) -> ServedResponse {
        tally.count_served();
        ServedResponse {
            sample_number: tally.sample_number(),
            tally,
            requested_at: now(),
            has_length: false,
        }
    }

    /// Counts this response as failed with `fault`. The exception is a stream that has lasted
    /// longer than `EARLY_BREAK_TIME_MAX`, which still counts as served.
    #[cold]
    pub fn note_fault(&self, fault: Fault) {
        self.note_fault_at(now(), fault);
    }

    fn note_fault_at(&self, now: Duration, fault: Fault) {
        let is_early = now.saturating_sub(self.requested_at) <= EARLY_BREAK_TIME_MAX;
        if !is_early && !self.has_length {
            return;
        }
        if self.sample_number == self.tally.sample_number() {
            self.tally.count_failed_late(fault);
        } else {
            // The sample that counted this response as served has already been taken.
            // `count_failed_late` would subtract another request's success from the current sample.
            self.tally.count_failed(fault);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted_in(tally: &Arc<Tally>) -> Progress {
        let progress = Progress::begin();
        progress.count_in(tally.clone());
        progress
    }

    #[test]
    fn a_refusal_of_the_method_or_the_version_is_not_a_failure() {
        for (status, failed) in [(500, 1), (501, 0), (503, 1), (505, 0)] {
            let tally = Arc::default();
            let refusal = Refusal::new(StatusCode::from_u16(status).unwrap(), "");
            counted_in(&tally).end_with_refusal(&refusal);
            assert_eq!(tally.take().unwrap().failed, failed, "{status}");
        }
    }

    #[test]
    fn a_stream_fails_only_if_it_breaks_off_early() {
        // The served and the failed requests, if a newer request is served in the next sample.
        for (case, has_length, age_s, expected) in [
            ("a stream that breaks at once", false, 1, (1, 1)),
            ("a stream that ends with its instance", false, 10, (1, 0)),
            ("a long download", true, 10, (1, 1)),
        ] {
            let response = ServedResponse {
                tally: Arc::default(),
                sample_number: 0,
                requested_at: Duration::ZERO,
                has_length,
            };
            response.tally.take();
            response.tally.count_served();
            response.note_fault_at(Duration::from_secs(age_s), Fault::grpc_unavailable());

            let traffic = response.tally.take().unwrap();
            assert_eq!((traffic.served, traffic.failed), expected, "{case}");
        }
    }
}
