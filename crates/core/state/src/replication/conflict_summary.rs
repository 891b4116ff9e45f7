//! Summaries of the conflicts between a copy and its source, for the diagnosis of both datacenters.
//! They contain no names, so a server may tell them to a caller without a token.

use serde::Serialize;
use tribune_positional::DeserializePositional;

/// How many rows of a datacenter differ from those of one source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct ConflictCounts {
    /// Tokens, policies and other ACL objects for which an operator must choose a version.
    pub access: usize,
    /// Such configuration entries, which include intentions.
    pub entries: usize,
    /// Such keys.
    pub keys: usize,
    /// Revoked tokens that the source has yet to delete. It is asked until it does.
    pub revocations: usize,
}

impl ConflictCounts {
    /// Returns the number of rows for which an operator must choose a version.
    pub fn to_settle(&self) -> usize {
        self.access
            .saturating_add(self.entries)
            .saturating_add(self.keys)
    }
}

/// The conflicts of one copy that an operator must resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsettledConflicts {
    pub count: usize,
    pub source: SourceRelation,
}

/// Whether a copy and its source share a history of writes. The most serious case comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceRelation {
    /// The two share a history, so the conflicts do not hold up other changes.
    Related,
    /// The two seem to share no history, probably because the source was promoted before this
    /// datacenter was upgraded. Only revocations are copied.
    PromotedEarly,
    /// The source has lost its data, or is another cluster. Only revocations are copied.
    Foreign,
}
