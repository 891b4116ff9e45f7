//! The key/value store. Keys are ordered byte strings. Each has a value, flags, a lock, and the
//! indexes of its creation and its last change.
//!
//! Source: Consul 2.1 documentation of the KV store API; transcripts kv/*.

mod key_names;
mod read;
mod rows;
#[cfg(test)]
mod tests;
mod write;

pub use self::key_names::key_complaint;
pub use self::read::{KvBody, KvQuery, list_index};
pub(crate) use self::read::{answer, names};
pub(crate) use self::rows::{KeyChanges, Tombstone};
pub use self::rows::{KvRow, KvTables, Lock};
pub use self::write::{KvCommand, KvSet};
pub(crate) use self::write::{apply, release_all, replace};
