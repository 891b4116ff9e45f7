//! What happened to real requests and background jobs, in one form for every part of Tribune. The
//! diagnosis starts from these outcomes. See ADR 45.
//!
//! An [`Activity`] is one thing that a part does, such as answering DNS lookups for one service.
//! Its [`Record`] decides whether it is failing. A process sends a [`Report`] of its failing
//! activities when its [`Schedule`] says so, and each server keeps the reports on a [`Board`].
//! The diagnosis turns failing activities into *findings*, and combines those into *problems*.
//!
//! Invariant: reports contain ages, never dates, so a wrong clock cannot hide or invent a failure.

// The vocabulary, from what happened to what an operator reads:
//
// - A *failure* is one attempt that did not succeed. It has a cause and a raw error.
// - A *cause* is what the failing part has observed, as a typed value. It may be unknown.
// - A *failing activity* has had failures for long enough, and often enough, to matter.
// - A *report* is the message in which one process sends its activities to the leader.
// - A *finding* is what one rule of the diagnosis makes of reports or other facts.
// - A *problem* is a finding together with all findings that it explains. Operators see only these.
// - A *reason* says why a problem exists: an observed cause, or what the diagnosis has inferred.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod activity;
pub mod balancer;
mod board;
mod cause;
mod list;
pub mod probe;
mod record;
mod report;
mod schedule;
pub mod separate_balancer;
mod server_notes;
mod service_observations;
mod streak;
mod unresolved_names;

pub use self::activity::{Activity, ISSUED_CERTIFICATE, Part};
pub use self::board::{Board, KnownReport};
pub use self::cause::{Cause, Failure, TokenUse};
pub use self::list::ActivityList;
pub use self::record::{Record, Sample};
pub use self::report::{
    ActivityReport, Counts, Failing, LastFailure, REPORT_BYTES_MAX, REPORT_ROUTES_MAX, Report,
    Reporter, ReporterKind,
};
pub use self::schedule::{Delivery, REPORT_INTERVAL, SAMPLE_INTERVAL, Schedule};
pub use self::server_notes::{Repair, ServerNotes};
pub use self::service_observations::{ServiceObservations, StaleInstance};
pub use self::unresolved_names::{ASKED_NAMES_MAX, UnresolvedNames};
