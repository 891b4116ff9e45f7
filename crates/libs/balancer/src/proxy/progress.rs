//! Follows one HTTP request until its response begins, for the `Tally` that counts it and for the
//! debug log.
//!
//! Invariant: a request is counted at most once, because counting it takes the tally out.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::{Response, StatusCode, Version};
use tracing::Level;

use super::body::is_grpc_unavailable;
use super::patience::Departure;
use super::refusal::Refusal;
use super::services::now;
use super::tally::{Fault, FaultKind, Tally, is_failure_status};
use crate::target::{Target, TargetHistory};

pub(super) struct Progress {
    /// Identifies the request in the debug log. It is `None` while that log is off.
    pub number: Option<u64>,
    tally: RefCell<Option<Arc<Tally>>>,
    /// The latest attempt to get a response from an instance.
    wait: Cell<Option<Wait>>,
    has_client_left: Cell<bool>,
}

struct Wait {
    instance: TargetHistory,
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
            instance: target.history(),
            since: now,
        }));
    }

    /// Counts the request as served now, whatever its response will be. Returns its tally.
    #[inline]
    pub fn end_as_served(&self) -> Option<Arc<Tally>> {
        self.tally.take().inspect(|tally| tally.count_served())
    }

    /// Counts a response from an instance or from the handler. `version` is that of the client.
    /// Returns the tally if the request counts as served, since the response may still break off.
    #[inline]
    pub fn end_with_response<B>(
        &self,
        response: &Response<B>,
        version: Version,
    ) -> Option<Arc<Tally>> {
        let status = response.status();
        if is_failure_status(status) {
            self.end_as_failed(|| self.fault_of_status(status));
        } else if version == Version::HTTP_2 && is_grpc_unavailable(response.headers()) {
            self.end_as_failed(Fault::grpc_unavailable);
        }
        self.end_as_served()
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

    /// Counts a failure if the client has given up on an instance that hangs. Otherwise the request
    /// is still counted when it ends, because the client may have closed only its sending side.
    ///
    /// `since_upload` is the time since the request's body was complete, if it has one.
    pub fn note_departure(&self, since_upload: Option<Duration>) {
        self.note_departure_at(now(), since_upload);
    }

    fn note_departure_at(&self, now: Duration, since_upload: Option<Duration>) {
        // The wait ends when the client closes its sending side, however late it disconnects.
        let had_left = self.has_client_left.replace(true);
        if had_left {
            return;
        }
        let Some(Wait { instance, since }) = self.wait.take() else {
            return;
        };
        let since_sending = now.saturating_sub(since);
        let waited = since_sending.min(since_upload.unwrap_or(Duration::MAX));
        tracing::debug!(request = self.number, ?waited, "the client stopped waiting");

        let departure = Departure {
            at: now,
            waited,
            has_route_responded: self.has_route_served(),
        };
        if let Some(fault) = departure.fault(&instance) {
            self.end_as_failed(|| fault);
        }
    }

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

    fn has_route_served(&self) -> bool {
        let tally = self.tally.borrow();
        tally.as_ref().is_some_and(|tally| tally.has_served())
    }

    #[cold]
    fn end_as_failed(&self, fault: impl FnOnce() -> Fault) {
        if let Some(tally) = self.tally.take() {
            tally.count_failed(fault());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Instance;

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
    fn a_client_that_gives_up_is_a_failure_only_if_its_instance_has_stopped_responding() {
        let sent_at_ms = 10_000;
        // The instance's last response, whether the route has served any, and the client's wait.
        for (case, responded_at_ms, has_route_served, waited_ms, is_failure) in [
            ("a hang", Some(5000), true, 1000, true),
            ("a hang since the start", None, true, 1000, true),
            ("a quick cancellation", Some(5000), true, 100, false),
            ("a long poll among others", Some(12_000), true, 9000, false),
            ("a pause between responses", Some(9500), true, 1000, false),
            ("nothing but long polls", None, false, 9000, false),
        ] {
            let tally = Arc::<Tally>::default();
            if has_route_served {
                tally.count_served();
            }
            let target = Target::new(Instance::default(), Duration::ZERO);
            let progress = counted_in(&tally);
            progress.wait_for(&target, Duration::from_millis(sent_at_ms));
            if let Some(at_ms) = responded_at_ms {
                target.note_response(Duration::from_millis(at_ms));
            }
            progress.note_departure_at(Duration::from_millis(sent_at_ms + waited_ms), None);
            progress.note_departure_at(Duration::from_secs(100), None);

            let has_failed = tally.take().is_some_and(|traffic| traffic.failed > 0);
            assert_eq!(has_failed, is_failure, "{case}");
        }
    }
}
