//! Prepares grpc-go for new clusters. It uses new routes a moment before it knows their clusters,
//! and fails the calls in between. It also loads the clusters of unreachable routes, so a new
//! cluster first appears in such a route.

use prost::Message as _;

use crate::messages::{RouteTable, WeightedClusters, message};
use crate::snapshot::Resource;

/// The path of the dummy routes that make a gRPC client load new clusters before it needs them. No
/// gRPC method has this path, so no call matches those routes. It must still look like a method's
/// path, because clients ignore routes with any other form.
const UNREACHABLE: &str = "/tribune.Unreachable/Preload";

/// Returns the route table `current` with a dummy route added for each cluster in `names`. No call
/// matches these routes, but they make the gRPC client load the clusters before real routes use
/// them.
pub(super) fn with_clusters(current: &Resource, names: &[String]) -> Option<Resource> {
    let mut table = RouteTable::decode(&*current.body.value).ok()?;
    let routes = &mut table.virtual_hosts.first_mut()?.routes;
    routes.retain(|route| {
        route
            .r#match
            .as_ref()
            .is_none_or(|condition| condition.path != UNREACHABLE)
    });
    routes.extend(names.iter().map(|name| {
        let weighted_clusters = WeightedClusters {
            clusters: vec![message!(ClusterWeight { name, weight: 1 })],
        };
        message!(Route {
            r#match: message!(RouteMatch { path: UNREACHABLE }),
            route: message!(RouteAction { weighted_clusters })
        })
    }));
    Some(table.packed().into())
}
