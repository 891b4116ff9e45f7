//! After the faults, every server of the cluster has a vote, and nobody else: a server that lost
//! its data has joined again, and the one that it was before is removed.

use tribune_replica::Members;

use super::{RuleResult, hold};

/// A server knows these members. The servers with the Raft ids `running` run.
pub fn settled(server: usize, members: &Members, running: &[u64]) -> RuleResult {
    let Members {
        voters,
        learners,
        old_voters,
        ..
    } = members;
    let are_equal = voters.len() == running.len() && running.iter().all(|id| voters.contains(id));
    hold(
        "the servers are the members",
        are_equal && learners.is_empty() && old_voters.is_empty(),
        || format!("server {server} knows {members:?}, and {running:?} run"),
    )
}
