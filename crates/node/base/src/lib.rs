//! What all of the shell needs: tasks, background threads, clocks, entropy, stamps of files, the
//! limit of open files, and limits for the clients of a listener.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod background;
pub mod client_slots;
pub mod clock;
pub mod entropy;
pub mod file_stamp;
pub mod listeners;
pub mod rlimit;
pub mod task;

/// Why the agent cannot start, reload or go on: a message for its operator.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
