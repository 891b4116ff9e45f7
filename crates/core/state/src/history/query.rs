//! The queries of the history, and their answers.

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
        has_values: bool,
    },
    /// Returns the rows of the target as they were at an index.
    At(KeyOrPrefix, Index),
    /// Returns the keys that differ between two indexes. `from` defaults to just before the last
    /// change, and `to` defaults to the present.
    Diff {
        target: KeyOrPrefix,
        from: Option<Index>,
        to: Option<Index>,
    },
    /// Returns the limits of the history for each prefix that has a rule.
    Rules,
    /// Returns what a write of keys would change, without applying it.
    DryRun(KvCommand),
    /// Checks an undo or a push without applying it, and returns what the undo would change.
    Trial(DryRunRequest),
    /// Returns at most `limit` versions with an index above `after`, newest first.
    VersionsAfter {
        target: KeyOrPrefix,
        after: Index,
        limit: usize,
        has_values: bool,
    },
    /// Returns the keys that were deleted after a recent index because their session ended. This
    /// includes keys whose history is off.
    SessionDeletions { after: Index, cause: EndCause },
}

#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum HistoryBody {
    Versions(Vec<Version>),
    /// The error says why the history cannot answer.
    Rows(Result<Vec<Arc<KvRow>>, String>),
    /// For a dry run, the error says why the write would not happen.
    Diff(Result<Vec<KeyDiff>, String>),
    /// Each rule, with the number of bytes that the history uses under it.
    Rules(Vec<(Rule, u64)>),
    Trial(Result<Vec<KeyDiff>, Refusal>),
    SessionDeletions(Vec<SessionDeletion>),
}

/// The state of a key from one of its changes until the next.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct Version {
    pub key: Key,
    pub index: Index,
    /// The time and the author of the change, or `None` if only the value is known.
    pub made: Option<(u64, Arc<Authorship>)>,
    /// The key's value in this version. `Purged` also marks a value that the history has dropped.
    pub value: PreviousState,
}
