//! The service and the check that the cluster registers by itself.

use super::rows::{CheckRow, CheckStatus};
use crate::ids::NodeName;

/// The service that every server is an instance of.
pub const SERVER_SERVICE: &str = "consul";

/// The id of the check that every node with an agent has. It is critical if the node has failed.
pub const SERF_HEALTH: &str = "serfHealth";

/// Builds the `serfHealth` check, which tells whether a node's agent is alive.
///
/// Source: Consul's behaviour, as recorded in transcripts catalog/basic; the outputs of Consul's
/// `serfHealth` check.
pub fn serf_health(node: NodeName, is_alive: bool) -> CheckRow {
    let (status, output) = if is_alive {
        (CheckStatus::Passing, "Agent alive and reachable")
    } else {
        (CheckStatus::Critical, "Agent not live or unreachable")
    };
    CheckRow {
        node,
        id: SERF_HEALTH.into(),
        name: "Serf Health Status".into(),
        status,
        output: output.to_owned(),
        ..CheckRow::default()
    }
}
