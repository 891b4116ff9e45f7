//! Counts how requests end for their clients, so that the owner of a balancer can report failures.
//!
//! A request has *failed* if the balancer or an instance keeps its client from getting a complete
//! response, or if that response reports a server error. The counters of an instance count
//! attempts. A `Tally` counts each request once, after all of its retries, and also counts the
//! requests that reach no instance.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use hyper::StatusCode;
pub use tribune_balancer_core::fault::FaultKind;

/// Counts the requests or TCP connections of one route or service.
#[derive(Debug, Default)]
pub struct Tally {
    /// The requests that have been served since the tally was created, without `refused`.
    served_total: AtomicU64,
    /// The part of `served_total` that `take` has already returned.
    served_taken: AtomicU64,
    refused: AtomicU64,
    failed: Mutex<Failed>,
}

#[derive(Debug, Default)]
struct Failed {
    count: u64,
    /// How many of these failures were counted as served at first.
    late_count: u64,
    last: Option<Fault>,
}

impl Tally {
    /// Counts a request that has received the response that it should, even if that is a 4xx.
    #[inline]
    pub fn count_served(&self) {
        self.served_total.fetch_add(1, Relaxed);
    }

    /// Counts a request that the balancer has refused on purpose, or that its client has aborted.
    /// The request is reported as served, but does not show that the instances respond.
    pub(super) fn count_refused(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    pub(super) fn has_served(&self) -> bool {
        self.served_total.load(Relaxed) > 0
    }

    pub fn count_failed(&self, fault: Fault) {
        let mut failed = self.failed();
        failed.count += 1;
        failed.last = Some(fault);
    }

    /// Counts a failure of a request that was counted as served when its response began.
    pub fn count_failed_late(&self, fault: Fault) {
        let mut failed = self.failed();
        failed.count += 1;
        failed.late_count += 1;
        failed.last = Some(fault);
    }

    /// Returns what has been counted since the previous call, or `None` if nothing has.
    pub fn take(&self) -> Option<Traffic> {
        let failed = std::mem::take(&mut *self.failed());
        let total = self.served_total.load(Relaxed);
        let taken = self.served_taken.fetch_max(total, Relaxed);
        let begun = total.saturating_sub(taken);
        let served = begun.saturating_sub(failed.late_count) + self.refused.swap(0, Relaxed);
        (served > 0 || failed.count > 0).then_some(Traffic {
            served,
            failed: failed.count,
            last_fault: failed.last,
        })
    }

    fn failed(&self) -> MutexGuard<'_, Failed> {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if `status` says that the server has failed. 501 and 505 do not: any client can get
/// them from a healthy server, by choosing a method or a version that it does not support.
#[inline]
pub fn is_failure_status(status: StatusCode) -> bool {
    status.is_server_error()
        && status != StatusCode::NOT_IMPLEMENTED
        && status != StatusCode::HTTP_VERSION_NOT_SUPPORTED
}

/// What a [`Tally`] has counted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// The requests that have not failed, including those that were refused on purpose.
    pub served: u64,
    pub failed: u64,
    pub last_fault: Option<Fault>,
}

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    /// The message for the operator. Unlike the response to the client, it may name addresses.
    pub text: String,
}

impl Fault {
    pub fn new(kind: FaultKind, text: impl Into<String>) -> Fault {
        Fault {
            kind,
            text: text.into(),
        }
    }

    pub(super) fn grpc_unavailable() -> Fault {
        let text = "the response had the gRPC status UNAVAILABLE";
        Fault::new(FaultKind::Other, text)
    }
}
