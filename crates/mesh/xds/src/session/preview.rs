//! grpc-go uses new routes a moment before it knows their clusters, and fails the calls in between.
//! It loads the clusters of unreachable routes too, so a new cluster first appears in one of those.

use prost::Message as _;

use crate::messages::{RouteTable, WeightedClusters, message};
use crate::snapshot::Resource;

/// No method has this path. Clients ignore a route whose path has another form.
const UNREACHABLE: &str = "/tribune.Unreachable/Preload";

/// The current routes, which also mention these clusters.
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
