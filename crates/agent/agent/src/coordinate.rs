//! Writes the measured network coordinate of this agent's node to the catalog.
//! It writes only if the node has moved, so a quiet cluster stays quiet.

use std::sync::Arc;
use std::time::Duration;

use tribune_cluster::{Read, Signal};
use tribune_http_api::Api;
use tribune_state::coordinate::{Coordinate, CoordinateQuery, CoordinateRow};
use tribune_state::{NodeName, query};

/// The lower bound for `sync_coordinate_interval_min`, so that zero does not cause a busy loop.
const PERIOD_MIN: Duration = Duration::from_millis(100);
/// Each agent periodically reads its network coordinate from the catalog, to see whether the
/// coordinate needs an update. This is the most such reads per second for all agents together, so
/// each agent reads less often in a large cluster.
///
/// Source: Consul 2.1 documentation, "Agent configuration reference",
/// `sync_coordinate_rate_target`.
const CHECKS_PER_S: u64 = 64;

/// Periodically writes this node's coordinate to the catalog if it has moved. Never returns.
pub async fn report(api: Arc<Api>) {
    let cluster = &api.cluster;
    let access = &api.security.access;
    let pool = &api.membership.lan;
    let node = NodeName::from(api.config.node.name.as_str());
    let period = api.config.role.coordinate_interval_min.max(PERIOD_MIN);
    loop {
        let agent_count = pool.watch().borrow().len() as u64;
        let period_for_pool = Duration::from_secs(agent_count / CHECKS_PER_S);
        tokio::time::sleep(period.max(period_for_pool)).await;
        let coordinate = match pool.handle() {
            Some(gossip) => gossip.coordinate().await,
            // Without gossip, the agent measures no round-trip times to other nodes, so its network
            // coordinate keeps the initial value.
            None => Some(Coordinate::default()),
        };
        let Some(coordinate) = coordinate else {
            // Gossip has stopped, so the last stored coordinate remains the best estimate.
            continue;
        };
        let any_segment = None;
        let query = query::coordinates(CoordinateQuery::Node(node.clone(), any_segment));
        let stored = cluster
            .read(query, Read::stale(&access.agent_token()))
            .await;
        // Write the measured coordinate only if it differs enough from the stored one, or if the
        // catalog has none yet. In the second case `rows` is empty, so `all` returns true.
        let has_moved =
            stored.is_ok_and(|rows| rows.iter().all(|row| coordinate.replaces(&row.coordinate)));
        if !has_moved {
            continue;
        }

        let update = CoordinateRow {
            node: node.clone(),
            segment: String::new(),
            coordinate,
        };
        if let Err(error) = cluster
            .signal(Signal::Coordinate(Box::new(update)), access.agent_token())
            .await
        {
            tracing::debug!(%error, "cannot write the coordinate of this node");
        }
    }
}
