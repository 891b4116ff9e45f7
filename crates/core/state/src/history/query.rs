//! The queries that read the history of the KV store, which holds earlier versions of keys, and
//! their answers. The target of a query is one key, or all keys under a prefix.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::dry_run::DryRunRequest;
use super::rows::{KeyDiff, KeyOrPrefix, PreviousState, Rule};
use crate::authorship::Authorship;
use crate::ids::{Index, Key};
use crate::kv::{KvCommand, KvRow};
use crate::outcome::Refusal;
use crate::session::{EndCause, SessionDeletion};

/// A read of the history of keys, or a dry run. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum HistoryQuery {
    /// At most `limit` versions with an index below `before`, the newest first.
    Versions {
        target: KeyOrPrefix,
        before: Index,
        limit: usize,
        /// Whether the answer includes the value of each version.
        has_values: bool,
    },
    /// Returns a key, or all keys under a prefix, as they were at the given index.
    At(KeyOrPrefix, Index),
    /// Returns the keys of `target` that differ between the indexes `from` and `to`. By default,
    /// `from` is just before the newest change to any of these keys, and `to` is the present.
    Diff {
        target: KeyOrPrefix,
        from: Option<Index>,
        to: Option<Index>,
    },
    /// Returns the limits on how many old values of keys are kept, for each key prefix that has its
    /// own limits.
    Rules,
    /// Returns what a write of keys would change, without applying it.
    DryRun(KvCommand),
    /// Checks whether an undo (a reset of keys to earlier values) or a push (a bulk write) would be
    /// allowed, without applying it. For an undo, it also returns the keys that would change.
    Trial(DryRunRequest),
    /// Returns at most `limit` versions with an index above `after`, newest first.
    VersionsAfter {
        target: KeyOrPrefix,
        after: Index,
        limit: usize,
        /// Whether the answer includes the value of each version.
        has_values: bool,
    },
    /// Returns the keys that were deleted after the index `after` because the session that locked
    /// them ended. Only recent deletions are remembered. This works even for keys whose changes are
    /// otherwise not recorded.
    SessionDeletions { after: Index, cause: EndCause },
}

/// The answer to a `HistoryQuery`.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum HistoryBody {
    Versions(Vec<Version>),
    /// The rows in reply to `HistoryQuery::At`. The error says why the history cannot answer.
    Rows(Result<Vec<Arc<KvRow>>, String>),
    /// The keys that differ, in reply to `HistoryQuery::Diff` or `HistoryQuery::DryRun`. For a dry
    /// run, the error says why the simulated write would not happen.
    Diff(Result<Vec<KeyDiff>, String>),
    /// The retention limits of each configured key prefix, with the number of bytes that its
    /// recorded changes occupy.
    Rules(Vec<(Rule, u64)>),
    /// The reply to `HistoryQuery::Trial`, which simulates an undo or a bulk write of KV keys. For
    /// an undo, `Ok` lists the keys that would change. For a bulk write, the list is empty, because
    /// the query does not carry the keys to write. `Err` says why the operation would be refused.
    Trial(Result<Vec<KeyDiff>, Refusal>),
    SessionDeletions(Vec<SessionDeletion>),
}

/// The state of a key from one of its changes until the next.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct Version {
    pub key: Key,
    pub index: Index,
    /// The time of the change, in milliseconds since 1970, and its author. This is `None` if the
    /// history has no record of the write that stored this version, for example because it has
    /// dropped that record as too old.
    pub made: Option<(u64, Arc<Authorship>)>,
    /// The key's value in this version. It is `Purged` if the value is unavailable, either because
    /// it was erased on request or because the history has dropped it.
    pub value: PreviousState,
}
