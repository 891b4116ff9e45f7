//! What all of the shell needs from the process: tasks, background threads, clocks and entropy.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod background;
pub mod clock;
pub mod entropy;
pub mod task;
