//! Lets a `why` command work while the cluster has no leader, because DNS, front doors and the mesh
//! keep working then too.

use tribune_cli_base::{Console, Failure, Parsed};

/// Returns `flags`, with `-stale` added and a notice printed if the cluster has no leader.
///
/// # Errors
/// If the flags do not describe a valid connection to an agent.
pub fn stale_without_leader(console: &mut Console, flags: &Parsed) -> Result<Parsed, Failure> {
    let client = console.client(flags)?;
    // If the agent cannot be asked, the command's own first request reports that.
    let leader = console.try_wait(client.status().leader());
    if leader.as_deref() != Some("") {
        return Ok(flags.clone());
    }
    console.notice("The cluster has no leader, so the catalog may be out of date.");
    Ok(flags.with("stale", "true"))
}
