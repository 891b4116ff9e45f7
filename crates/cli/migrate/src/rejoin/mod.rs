//! Makes Consul's servers rejoin the gossip pool through client agents after an undo.
//!
//! A server that starts joins the first member that answers, out of those that it has saved. If the
//! servers join only each other, their leader knows no client agent, and deletes those agents'
//! nodes and sessions. A client agent has kept running, so it knows the whole pool.

use std::fmt::Write as _;

use crate::fence::ServerDir;
use crate::shell::Shell;

/// The file in a data directory in which Consul saves the members of its gossip pool.
pub(crate) const MEMBERS_FILE: &str = "serf/local.snapshot";

/// Marks the other `servers` as not alive in the gossip members that one Consul server has saved,
/// so that it rejoins through a client agent. Call this only if there are client agents.
///
/// A failure is ignored, because an undo must also work on a full disk.
pub(crate) async fn through_clients(shell: &Shell, dir: &ServerDir, servers: &[&str]) {
    let mut lines = String::new();
    // Keep the server's own entry, or a later move would warn that the server has been renamed.
    for name in servers.iter().filter(|name| **name != shell.server) {
        let _ = writeln!(lines, "not-alive: {name}");
    }
    let file = format!("{}/{MEMBERS_FILE}", dir.path);
    let variables = [("file", &*file), ("text", &*lines)];
    let _ = shell.run(&variables, include_str!("append.sh")).await;
}
