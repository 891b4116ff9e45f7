//! The `tribune` program, which is both the agent and its command-line client. This crate finds the
//! command to run, and the crates in `crates/cli` implement most commands.
//!
//! To add a command, define a `Command` in one of those crates and add it to `command_table`. A
//! top-level command must also be listed in one of the groups there.

#![forbid(unsafe_code)]

pub mod command_table;
pub mod dispatch;
mod package;
pub mod suggestion;
pub mod unsupported;
mod version;
