//! The history of keys: who changed a key, when and why, and what it was before.
//!
//! The history is an undo log. Each change holds the row that it replaced, so a key written once
//! costs no second copy of its value.
//! Invariant: an answer about the past is exact, or it is refused.

mod cas;
mod dry_run;
mod error;
mod group;
mod order;
mod point_in_time;
mod query;
mod read;
mod rows;
mod tables;
mod versions;
mod write;

pub(crate) use self::cas::{last_changes, newest_change, require_unchanged};
pub use self::query::{HistoryBody, HistoryQuery, Version};
pub(crate) use self::read::answer;
pub use self::rows::{Change, HistoryRow, KeyDiff, KeyOrPrefix, Limits, PreviousState, Rule};
pub(crate) use self::tables::{HistoryTables, is_same};
pub use self::versions::VERSIONS_MAX;
pub use self::write::HistoryCommand;
pub(crate) use self::write::apply;
pub use crate::authorship::{Author, Authorship};
pub use crate::history::dry_run::DryRunRequest;

/// The default prefix under which Vault stores its data. The history is off for it by default,
/// because the history would keep the secrets that Vault destroys.
pub const VAULT_PREFIX: &str = "vault/";
