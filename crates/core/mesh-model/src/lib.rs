//! The types of the service mesh: configuration entries, the settings of proxies, intentions,
//! discovery chains and plans. `tribune-mesh-rules` contains the logic that uses them. See ADR 30.
//!
//! Invariant: JSON is decoded here, once. Other crates see raw JSON only in the fields whose
//! structure Consul leaves to the user.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod adjusted;
pub mod chain;
pub mod codec;
pub mod condition;
pub mod entry;
pub mod identity;
pub mod inspection;
pub mod intention;
pub mod outcomes;
pub mod plan;
mod protocol;
mod registration;
pub mod settings;
pub mod size;
pub mod stream;
pub mod traffic;

pub use tribune_state::config_entry::{EntryRow, EntryTables, WILDCARD, kind};

pub use self::protocol::{Protocol, ProxyKind};
pub use self::registration::{NotAProxy, Registration};
