//! The result of a lookup, apart from its records.

use tribune_sorted::SortedSet;

use crate::record_sets::AnswerSource;
use crate::server_answers::Need;
use crate::wire::Name;

/// What a lookup has learned besides its reply.
#[derive(Default)]
pub struct Findings {
    /// The data that must be fetched from the servers before the reply is valid.
    pub needs: SortedSet<Need>,
    /// Missing data that would only add the addresses of SRV targets to the reply.
    pub optional_needs: SortedSet<Need>,
    /// True if the answer is unknown, because servers did not respond.
    pub has_failed: bool,
    /// The name outside the domain to which the answer's alias leads.
    pub outside: Option<Name>,
    /// Set if the reply has one answer for each instance of a local service, and nothing else.
    pub basis: Option<AnswerSource>,
}
