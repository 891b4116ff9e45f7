//! Answers the calls for *trends*: the history of the cluster's metrics, or of a service's instance
//! counts, over the last hour. The answers come from this server's memory, so they need no leader.

use tribune_api::operator::trends::{ClusterTrend, ServiceTrend};
use tribune_base::clock::wall_ms;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::CallOutcome;
use tribune_metrics::Trends;
use tribune_state::Permissions;
use tribune_state::acl::Resource;

/// Returns the cluster's metrics over the last hour, such as its write rate. `server` is the name
/// of this server.
pub(super) fn cluster(
    trends: &Trends,
    server: String,
    permissions: &Permissions,
) -> Result<CallOutcome, ClusterError> {
    permissions.require(Resource::Operator.read(""))?;
    Ok(CallOutcome::ClusterTrend(ClusterTrend {
        server,
        points: trends.cluster(),
        now: wall_seconds(),
    }))
}

pub(super) fn service(
    trends: &Trends,
    name: &str,
    permissions: &Permissions,
) -> Result<CallOutcome, ClusterError> {
    permissions.require(Resource::Service.read(name))?;
    // The history of instance counts does not record the nodes of the instances, so it cannot be
    // filtered by node. A caller who may not read every node gets an empty history.
    let read_every_node = Resource::Node.read("").and_below();
    let is_filtered = !permissions.allows(read_every_node);
    let now = wall_seconds();
    let points = if is_filtered {
        Vec::new()
    } else {
        trends.service(name, now)
    };
    Ok(CallOutcome::ServiceTrend {
        trend: ServiceTrend { now, points },
        is_filtered,
    })
}

fn wall_seconds() -> u64 {
    wall_ms() / 1000
}
