//! The building blocks of all commands: their definition, flags, input and output streams, and
//! the client for the agent. This crate does not define any command itself.

#![forbid(unsafe_code)]

pub mod command;
pub mod console;
pub mod decode;
pub mod flags;
pub mod gossip_key;
pub mod help;
pub mod hints;
pub mod http;
pub mod input;
pub mod log;
pub mod message;
pub mod output;
pub mod ports;
pub mod signals;
pub mod words;

pub use tribune_base::manual::Page;

pub use self::command::{Command, Failure, Run, failed};
pub use self::console::Console;
pub use self::flags::{Flag, Parsed};
pub use self::words::WordRule;
