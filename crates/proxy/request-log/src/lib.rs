//! What a proxy records about each request: a line in the access log, a request id, and a span.
//!
//! Invariant: a request never waits for a disk or a collector. A line or span that does not fit
//! into its bounded queue is dropped, counted and reported.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod access;
mod ids;
mod query_redaction;
mod queue;
mod record;
mod trace;
mod worker;

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tribune_client::tls::TlsError;

pub use self::access::{AccessLog, Format, LineWriter, Sink};
pub use self::record::{Client, Labels, Record, Recorder};
pub use self::trace::{
    Collector, Sampling, SpanKind, TraceSettings, Tracer, traces_of_environment,
};

/// Blocks until the access log lines and spans queued in `recorder` and `lines` have been written
/// or sent, for at most three seconds.
///
/// It also waits for any access log or tracer that has been dropped but is still emptying its
/// queue. It does not wait for those that other proxies in this process are using.
pub fn flush(recorder: Option<&Recorder>, lines: Option<&LineWriter>) {
    let access_log = recorder.and_then(|recorder| recorder.access_log.as_ref());
    let tracer = recorder.and_then(|recorder| recorder.tracer.as_ref());
    let workers = [
        access_log.map(|log| &log.writer.worker),
        lines.map(|writer| &writer.worker),
        tracer.map(|tracer| &tracer.worker),
    ];
    worker::flush(workers.into_iter().flatten());
}

/// The reason why an access log or a tracer cannot start. No variant quotes a value that may be
/// secret.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("cannot write the access log {0:?}: {1}")]
    File(PathBuf, io::Error),
    #[error("the collector's endpoint must be a URL such as http://127.0.0.1:4318")]
    Endpoint,
    #[error("the header {0:?} for the collector has an invalid name or value")]
    Header(String),
    #[error("{name} must be {expected}")]
    Variable {
        name: String,
        expected: &'static str,
    },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
