//! Writes the network coordinate of this agent's node. Gossip will measure it; until then the node
//! is at the origin, like the first member of a pool.
//! It writes nothing if the node has a coordinate, so that one from a client stays.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tribune_runtime::Cluster;
use tribune_runtime::cluster::{Read, Signal};
use tribune_state::coordinate::{Coordinate, CoordinateQuery, CoordinateRow};
use tribune_state::{NodeName, query};

/// How often the agent checks its coordinate.
///
/// Source: Consul 2.1 documentation, "Agent configuration reference",
/// `sync_coordinate_interval_min`.
const PERIOD: Duration = Duration::from_secs(15);

/// Runs until the agent ends.
pub async fn report(
    cluster: Arc<dyn Cluster>,
    access: Arc<tribune_access::AgentAccess>,
    node: NodeName,
    shutdown: CancellationToken,
) {
    while shutdown.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_some() {
        let query = query::coordinates(CoordinateQuery::Node(node.clone(), None));
        let read = Read::stale(&access.agent_token());
        if !cluster.read(query, read).await.is_ok_and(|rows| rows.is_empty()) {
            continue;
        }
        let coordinate = Coordinate::default();
        let update = CoordinateRow { node: node.clone(), segment: String::new(), coordinate };
        if let Err(error) =
            cluster.signal(Signal::Coordinate(Box::new(update)), access.agent_token()).await
        {
            tracing::debug!(%error, "cannot write the coordinate of this node");
        }
    }
}
