//! Lets a `why` command work while the cluster has no leader, because DNS, front doors and the mesh
//! keep working then too.

use tribune_cli_base::Console;
use tribune_client::Client;

/// Returns true, and prints a notice, if the agent says that the cluster has no leader. The caller
/// should then make its reads stale, so that they do not wait for an election.
pub fn notice_missing_leader(console: &mut Console, client: &Client) -> bool {
    // If the agent cannot be asked, the command's own first request reports that.
    let leader = console.try_wait(client.status().leader());
    let is_missing = leader.as_deref() == Some("");
    if is_missing {
        console.notice("The cluster has no leader, so the catalog may be out of date.");
    }
    is_missing
}
