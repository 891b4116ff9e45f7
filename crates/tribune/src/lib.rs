//! The program: an agent, and the command line to one. It decides nothing.
//!
//! A new command is a `Command` in a crate of `crates/cli`, and a row in `command_table`. One at
//! the top level also goes into a group there.

#![forbid(unsafe_code)]

pub mod command_table;
pub mod dispatch;
mod package;
pub mod suggestion;
pub mod unsupported;
mod version;
