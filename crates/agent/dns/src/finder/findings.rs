//! The result of a lookup, apart from its records.

use tribune_sorted::SortedSet;

use crate::record_sets::Basis;
use crate::server_answers::Need;
use crate::wire::Name;

/// What a lookup has learned besides its reply.
#[derive(Default)]
pub struct Findings {
    /// The reply is of no use until these are fetched.
    pub needs: SortedSet<Need>,
    /// These only add the addresses of SRV targets.
    pub optional_needs: SortedSet<Need>,
    /// True if nobody knows the answer, because servers are silent.
    pub has_failed: bool,
    /// The name outside the domain to which the answer's alias leads.
    pub outside: Option<Name>,
    /// Set if the reply has one answer for each instance of a local service, and nothing else.
    pub basis: Option<Basis>,
}
