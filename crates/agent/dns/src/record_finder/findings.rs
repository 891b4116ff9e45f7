//! The result of a lookup, apart from its records.

use tribune_sorted::SortedSet;

use crate::outcomes::Selection;
use crate::record_sets::AnswerSource;
use crate::server_answers::Need;
use crate::wire::Name;

/// What a DNS lookup returns in addition to its reply. It tells the caller what to do next: fetch
/// missing data from the servers, report a failure, resolve a CNAME target, or cache the reply.
#[derive(Default)]
pub struct Findings {
    /// The data that the DNS lookup needed but did not have in memory. If this set is not empty,
    /// the caller must discard the reply, fetch the data from the servers, and repeat the lookup.
    pub needs: SortedSet<Need>,
    /// Data that the agent should fetch from the servers in order to add the addresses of SRV
    /// targets to the reply. Unlike with `needs`, the reply is still valid if this data does not
    /// arrive.
    pub optional_needs: SortedSet<Need>,
    /// True if the question cannot be answered, because the servers did not provide the data.
    pub has_failed: bool,
    /// The target of a CNAME record in the reply, if that target is outside the agent's DNS domain
    /// (such as `consul.`).
    pub outside: Option<Name>,
    /// The catalog query and index from which the reply was computed. The cache of DNS replies uses
    /// them to notice when the reply is outdated.
    ///
    /// The cache can watch only one service of this datacenter for each reply. If the reply depends
    /// on anything else, this is `None`, and the reply is not cached.
    pub basis: Option<AnswerSource>,
    /// What the lookup has found for the service in the question, if the question names one.
    pub selection: Option<Selection>,
}
