//! The interface through which every part of Tribune reports its outcomes. See ADR 45.
//!
//! A part asks [`Outcomes`] for a [`Tracker`] of each [`Activity`], and calls `succeeded` or
//! `failed` after each attempt. That is all: [`keep_reporting`] tells the servers about failures
//! that last, and `tribune status` shows them. The rules are in the crate `tribune_outcomes`.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod io_causes;
mod port_test;
mod registry;
mod sender;
mod table;
mod tracker;

pub use tribune_outcomes::{Activity, Cause, Delivery, Failure, Part, TokenUse};

pub use self::io_causes::{cause_of_file, cause_of_io, cause_of_listen};
pub use self::port_test::{Port, PortTest, ipv6_fallback_of, local_address_of};
pub use self::registry::Outcomes;
pub use self::sender::keep_reporting;
pub use self::table::{TRACKERS_MAX, TrackerTable};
pub use self::tracker::Tracker;
