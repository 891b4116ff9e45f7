//! The queries of the history, and their answers.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::dry_run::Trial;
use super::rows::{Before, KeyDiff, KeyOrPrefix, Rule};
use crate::authorship::Authorship;
use crate::ids::{Index, Key};
use crate::kv::{KvCommand, KvRow};
use crate::outcome::Refusal;
use crate::session::{EndCause, SessionDeletion};

/// Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum HistoryQuery {
    /// At most `limit` versions with an index below `before`, the newest first.
    Versions {
        target: KeyOrPrefix,
        before: Index,
        limit: usize,
        has_values: bool,
    },
    /// The rows at an index.
    At(KeyOrPrefix, Index),
    /// What differs between two indexes. Without the first: before the last change. Without the
    /// second: now.
    Diff {
        target: KeyOrPrefix,
        from: Option<Index>,
        to: Option<Index>,
    },
    /// The limits.
    Rules,
    /// What a write would change.
    DryRun(KvCommand),
    /// The same for an undo or a push.
    Trial(Trial),
    /// As `Versions`, with an index above `after`.
    VersionsAfter {
        target: KeyOrPrefix,
        after: Index,
        limit: usize,
        has_values: bool,
    },
    /// The keys that were deleted with sessions after a recent index, with or without history.
    SessionDeletions { after: Index, cause: EndCause },
}

#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub enum HistoryBody {
    Versions(Vec<Version>),
    /// The error says why the history cannot answer.
    Rows(Result<Vec<Arc<KvRow>>, String>),
    /// For a dry run, the error says why the write would not happen.
    Diff(Result<Vec<KeyDiff>, String>),
    /// With the bytes in use.
    Rules(Vec<(Rule, u64)>),
    Trial(Result<Vec<KeyDiff>, Refusal>),
    SessionDeletions(Vec<SessionDeletion>),
}

/// A key from one change to the next.
#[derive(Clone, Debug, Serialize, DeserializePositional)]
pub struct Version {
    pub key: Key,
    pub index: Index,
    /// The time and the author; none if only the value is known.
    pub made: Option<(u64, Arc<Authorship>)>,
    /// `Purged` also stands for a value that has left the history.
    pub value: Before,
}
