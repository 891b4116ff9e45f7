//! Everything that differs between operating systems. No other crate of Tribune checks which system
//! it runs on.
//!
//! Each function has a portable implementation, called its portable form. Some also have a Linux
//! form that is faster or safer. `--cfg tribune_portable` selects the portable forms on Linux, so
//! that tests can run the code that macOS runs.
//! Invariant: a portable form works without `/proc` and `/sys`.
//!
//! This crate exists for Tribune's other crates, and its API may change in any release. Tribune's
//! published libraries therefore depend on one exact version of it.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod clock;
#[cfg(feature = "agent")]
pub mod entropy;
pub mod files;
#[cfg(feature = "agent")]
pub mod inspect;
#[cfg(feature = "agent")]
pub mod machine;
#[cfg(feature = "tcp")]
pub mod net;
#[cfg(feature = "tcp")]
pub mod posix;
#[cfg(feature = "agent")]
pub mod process;
#[cfg(feature = "agent")]
pub mod profile;
