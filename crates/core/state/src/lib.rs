//! The replicated state of the cluster: its tables, the commands that change them and the queries
//! that read them. Each server has a copy, and the copies must agree. So the state depends on
//! nothing but the log: servers that agree on the entries also agree on every row.
//!
//! [`Store::apply`] takes one committed [`Entry`] and returns one [`Outcome`] and its typed events.
//! [`Store::view`] returns an immutable [`View`] that answers every [`Query`].
//! Invariant: the same entries produce the same state, byte for byte. There is no clock, randomness
//! or IO.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod acl;
pub mod age_clock;
mod authorship;
pub mod backup;
pub mod cache;
pub mod catalog;
pub mod cluster_settings;
pub mod codec;
pub mod command;
pub mod config_entry;
pub mod coordinate;
pub mod deadlines;
pub mod entry;
pub mod event;
pub mod feed;
pub mod filter;
pub mod format1;
pub mod history;
pub mod ids;
pub mod kv;
pub mod level;
pub mod mesh_ca;
pub mod mesh_traffic;
pub mod outcome;
pub mod paged_lists;
pub mod prepared_query;
pub mod push;
pub mod query;
pub mod replication;
pub mod secret;
pub mod session;
pub mod shared_strings;
pub mod stamp;
mod store;
pub mod summary;
mod table;
#[cfg(test)]
mod tests;
pub mod txn;
pub mod view;
pub mod watch;
mod write_results;

pub use self::acl::{Caller, Permissions};
pub use self::command::Command;
pub use self::entry::Entry;
pub use self::event::Event;
pub use self::ids::{Index, Key, LogIndex, NodeName, ServiceName, SessionId, Tenancy};
pub use self::outcome::{Outcome, Refusal};
pub use self::query::{Answer, Body, Query, ReadIndexes};
pub use self::secret::Secret;
pub use self::shared_strings::{OtherFields, Tags, TextMap};
pub use self::stamp::{Origin, Source, Stamp};
pub use self::store::{AppliedEntry, RECOVERY_GAP, Restore, RestoreError, Store};
pub use self::view::{SnapshotRecord, View};
pub use self::watch::Topic;
pub use self::write_results::{PROCESSES_MAX, RESULTS_BYTES_MAX};
