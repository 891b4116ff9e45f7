//! Utilities for all code outside the pure core: tasks, background threads, clocks, entropy,
//! detection of changed files, the open file limit, limits for the clients of a listener, the pace
//! of warnings, and references to the manual.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod background;
pub mod client_slots;
pub mod clock;
pub mod entropy;
pub mod file_stamp;
pub mod listeners;
pub mod manual;
pub mod rlimit;
pub mod runtimes;
pub mod task;
pub mod warning_pace;

/// Why the agent cannot start, reload or keep running, as a message for its operator.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
