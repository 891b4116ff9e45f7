//! Counts how requests end for their clients, so that the owner of a balancer can report failures.
//!
//! The counters of an instance count attempts. A `Tally` counts each request once, after all of its
//! retries, and also counts the requests that reach no instance.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use hyper::StatusCode;

/// Counts the requests or TCP connections of one route or service.
#[derive(Debug, Default)]
pub struct Tally {
    /// This only grows, so that a waiting request can tell whether others have been served.
    served_total: AtomicU64,
    /// The part of `served_total` that `take` has already returned.
    served_taken: AtomicU64,
    refused: AtomicU64,
    failed: Mutex<Failed>,
}

#[derive(Debug, Default)]
struct Failed {
    count: u64,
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

    #[inline]
    pub(super) fn served_total(&self) -> u64 {
        self.served_total.load(Relaxed)
    }

    pub fn count_failed(&self, fault: Fault) {
        let mut failed = self.failed();
        failed.count += 1;
        failed.last = Some(fault);
    }

    /// Returns what has been counted since the previous call, or `None` if nothing has.
    pub fn take(&self) -> Option<Traffic> {
        let total = self.served_total();
        let taken = self.served_taken.fetch_max(total, Relaxed);
        let served = total.saturating_sub(taken) + self.refused.swap(0, Relaxed);
        let Failed { count, last } = std::mem::take(&mut *self.failed());
        (served > 0 || count > 0).then_some(Traffic {
            served,
            failed: count,
            last_fault: last,
        })
    }

    fn failed(&self) -> MutexGuard<'_, Failed> {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if `status` says that the server has failed. 501 and 505 do not: any client can get
/// them from a healthy server, by choosing a method or a version that it does not support.
#[inline]
pub(super) fn is_failure_status(status: StatusCode) -> bool {
    status.is_server_error()
        && status != StatusCode::NOT_IMPLEMENTED
        && status != StatusCode::HTTP_VERSION_NOT_SUPPORTED
}

/// What a [`Tally`] has counted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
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
}

/// What the balancer has observed about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// The catalog has no instance that the settings select.
    NoInstance,
    /// The service has instances, but none of them is healthy.
    NoHealthyInstance,
    /// The balancer has not been able to read the instances, or is not allowed to.
    InstancesUnread,
    /// Every instance has reached its limit of concurrent requests.
    AtLimit,
    ConnectionRefused,
    /// The network has no route to the instance.
    Unreachable,
    /// Connecting or waiting for the response took too long, for the balancer or for its client.
    TimedOut,
    /// The instance ended the connection or the request without a response.
    ConnectionLost,
    /// The TLS handshake with the instance failed.
    Tls,
    /// This process has no file descriptor left.
    TooManyOpenFiles,
    /// The instance, or an authentication service, responded with this status.
    Status(u16),
    /// The route is closed, because its definition is not valid.
    InvalidRoute,
    Other,
}
