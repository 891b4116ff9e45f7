//! The xDS resources of one service, for gRPC or an Envoy outside the mesh. Each resource is named
//! after the service.
//!
//! A target is a group of instances that the client can call: the service's own (the primary
//! target), or one that it fails over to. A pool holds the current instances of one target.

use super::endpoints::{Endpoints, join_localities};
use super::{cluster, listener, route};
use crate::inputs::{Inputs, Pool};
use crate::messages::message;
use crate::snapshot::{Resource, Snapshot};

/// An xDS client that connects to service instances directly instead of through sidecar proxies: a
/// gRPC application, or an Envoy outside the mesh.
pub struct DirectClient {
    pub is_grpc: bool,
    /// The availability zone in which the xDS client runs. The client prefers service instances in
    /// the same zone.
    pub zone: String,
}

/// Builds the cluster, the endpoints and the route table of the service `name`. A gRPC client also
/// gets a listener. The result is marked as loading until the agent has sent the service's
/// instances, or has reported that it cannot fetch them.
pub fn of_service(name: &str, inputs: &Inputs, client: &DirectClient) -> Snapshot {
    let Some(plan) = &inputs.plan else {
        return Snapshot::loading();
    };
    let mut snapshot = Snapshot::default();
    let Some(direct) = &plan.direct else {
        return snapshot;
    };
    let targets: Vec<_> = direct
        .own_targets
        .iter()
        .filter_map(|position| plan.targets.get(*position))
        .collect();
    let pools: Vec<_> = targets
        .iter()
        .filter_map(|target| inputs.pool(&target.source))
        .collect();
    let Some(primary) = targets.first() else {
        return Snapshot::loading();
    };
    if inputs.pool(&primary.source).is_none() {
        return Snapshot::loading();
    }

    let mut endpoints = Endpoints::of_direct(&pools, &client.zone);
    let cluster = if client.is_grpc {
        cluster::for_grpc(name, primary, &endpoints)
    } else {
        let reuse_time = None; // Connections are reused without a time limit.
        cluster::for_envoy(name, primary, &endpoints, reuse_time)
    };
    snapshot.add(name, cluster.into());

    endpoints.drop_host_names();
    // An empty `endpoints` does not always mean that the service has no instances. The instances
    // may not have been loaded yet, or the agents that register them may be restarting. In those
    // cases, mark the resource as a placeholder. A client that reconnects with endpoints from its
    // previous connection is not sent placeholders, and so keeps those endpoints.
    let is_placeholder = endpoints.is_empty() && pools.iter().copied().any(Pool::is_doubtful);
    let mut assignment = endpoints.assignment(name);
    if client.is_grpc && primary.balancing.uses_hash() {
        join_localities(&mut assignment);
    }
    snapshot.add(
        name,
        Resource {
            is_placeholder,
            ..assignment.packed().into()
        },
    );

    // A route divides its traffic into weighted shares (splits). Each share lists its destinations
    // (targets) in failover order, and is sent to the Envoy cluster of the first one.
    let (mut table, clusters) = route::table(name, &direct.routes, plan, &mut |split| {
        let position = *split.targets.first()?;
        let target = plan.targets.get(position)?;
        Some(target.server_name.clone())
    });
    if client.is_grpc {
        route::adapt_to_grpc(&mut table);
        let api_listener = message!(ApiListener {
            api_listener: listener::http_manager(name, name).packed()
        });
        snapshot.add(
            name,
            message!(Listener { name, api_listener }).packed().into(),
        );
    }
    snapshot.add(
        name,
        Resource {
            clusters,
            ..table.packed().into()
        },
    );
    snapshot
}
