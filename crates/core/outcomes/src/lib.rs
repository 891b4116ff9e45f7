//! What happened to real requests and background jobs, in one form for every part of Tribune. The
//! diagnosis starts from these outcomes. See ADR 45.
//!
//! An [`Activity`] is one thing that a part does, such as answering DNS lookups for one service.
//! Its [`Record`] decides whether it is failing. A process sends a [`Report`] of its failing
//! activities when its [`Schedule`] says so, and each server keeps the reports on a [`Board`].
//! The diagnosis turns failing activities into *findings*, and combines those into *problems*.
//!
//! Invariant: reports contain ages, never dates, so a wrong clock cannot hide or invent a failure.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod activity;
pub mod balancer;
mod board;
mod cause;
mod list;
mod record;
mod report;
mod schedule;
mod server_notes;
mod service_observations;
mod streak;

pub use self::activity::{Activity, ISSUED_CERTIFICATE, Part};
pub use self::board::{Board, KnownReport};
pub use self::cause::{Cause, Failure, TokenUse};
pub use self::list::ActivityList;
pub use self::record::{Record, Sample};
pub use self::report::{
    ActivityReport, Counts, Failing, LastFailure, REPORT_BYTES_MAX, Report, Reporter, ReporterKind,
};
pub use self::schedule::{REPORT_INTERVAL, SAMPLE_INTERVAL, Schedule};
pub use self::server_notes::{Repair, ServerNotes};
pub use self::service_observations::{ProbeStep, ServiceObservations, StaleInstance};
