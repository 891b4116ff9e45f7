//! Keeps files on a node in sync with KV keys, or with a template rendered from keys and services.
//! An agent runs this for its `sync` blocks, and `tribune sync` for its flags. Both read through
//! the agent's HTTP API. The order of an update's steps is decided in `agent-core`.
//!
//! Invariant: no key can refer to a file outside the destination directory.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod block;
mod commands;
mod error;
pub mod folder;
pub mod inputs;
mod owner;
mod render_process;
mod settings;
mod template;
mod undefined_names;

pub use tribune_agent_core::file_sync::{HeldKeys, LostKey, shortened};

pub use self::block::{Block, hash};
pub use self::commands::{UnknownSignal, signal_named};
pub use self::settings::{SettingsError, SyncSettings, folder_prefix};
pub use crate::render_process::{RENDER_ARGUMENT, render_main};
