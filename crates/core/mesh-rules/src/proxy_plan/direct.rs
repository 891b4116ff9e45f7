//! Computes the routing configuration (`Plan`) for a client without a sidecar, which calls the
//! instances of one service itself.
//!
//! The service's router, splitter and resolver entries are compiled into a discovery *chain*. Its
//! routes lead to *targets*, which are groups of instances.

use tribune_mesh_model::Protocol;
use tribune_mesh_model::plan::{DirectRoutes, Plan, SourceKind, Target};
use tribune_mesh_model::settings::UpstreamConfig;

use super::routes::{Routing, in_catalog, target};
use super::{ClosedUpstream, PlanInputs, forbidden_warnings};
use crate::discovery_chain::{self, ChainRequest};
use crate::or;

/// The name that a client without a sidecar asks for, in the form `SERVICE[/SUBSET][@DATACENTER]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectName<'a> {
    pub service: &'a str,
    pub subset: &'a str,
    pub datacenter: &'a str,
}

impl DirectName<'_> {
    pub fn parse(name: &str) -> DirectName<'_> {
        let (rest, datacenter) = name.rsplit_once('@').unwrap_or((name, ""));
        let (service, subset) = rest.rsplit_once('/').unwrap_or((rest, ""));
        DirectName {
            service,
            subset,
            datacenter,
        }
    }
}

/// Builds the configuration for an xDS client that calls the service `name` without a sidecar. If
/// `name` cannot be resolved, the result contains a warning instead of routes.
///
/// The client asks its agent for each group of instances by a name of the form
/// `SERVICE[/SUBSET][@DATACENTER]`. The result stores that name in `Target::server_name`. The field
/// is free for this use, because the client does not need a TLS server name for the mesh.
pub fn direct(name: &str, inputs: PlanInputs<'_>) -> Plan {
    // An xDS client without a sidecar connects straight to the service's instances, and not to
    // their proxies. So the mesh's TLS settings for proxies do not apply.
    let needs_tls13 = false;
    let mut routing = Routing::new(inputs.entries, inputs.agent_memory_bytes, needs_tls13);
    let mut plan = Plan::default();
    match build_routes(&mut routing, DirectName::parse(name), inputs) {
        Ok(routes) => plan.direct = Some(routes),
        Err(error) => plan
            .warnings
            .push(format!("cannot resolve {name:?}: {error}")),
    }
    let with_lookup_name = |target| Target {
        server_name: name_of(&target, inputs.datacenter),
        ..target
    };
    plan.targets = routing.targets.into_iter().map(with_lookup_name).collect();
    plan.warnings.extend(forbidden_warnings(inputs));
    plan
}

/// Formats a target as `SERVICE[/SUBSET][@DATACENTER]`.
fn name_of(target: &Target, own_datacenter: &str) -> String {
    let Target { source, subset, .. } = target;
    let mut name = source.name.clone();
    if !subset.is_empty() {
        name += &format!("/{subset}");
    }
    if source.datacenter != own_datacenter {
        name += &format!("@{}", source.datacenter);
    }
    name
}

/// Builds the routes to the service `name`, and adds their targets to `routing`.
fn build_routes(
    routing: &mut Routing<'_>,
    name: DirectName<'_>,
    inputs: PlanInputs<'_>,
) -> Result<DirectRoutes, ClosedUpstream> {
    let DirectName {
        service, subset, ..
    } = name;
    let datacenter = &or(name.datacenter, inputs.datacenter).to_lowercase();
    let mut request = ChainRequest {
        service,
        subset,
        datacenter,
        ..ChainRequest::default()
    };
    // A `Site` holds the routes to one service, and that service's protocol.
    let site = routing.site(&request, SourceKind::Catalog, &UpstreamConfig::default())?;

    // The routes may send requests to other services. For requests that stay with `service`, the
    // client needs `own_targets`: the service's own groups of instances in failover order, as
    // indexes into `routing.targets`.
    //
    // To find them, compile the discovery chain again as TCP, which bypasses routers and splitters.
    request.overrides.protocol = Protocol::Tcp.into();
    let resolved = discovery_chain::compile(inputs.entries, &request)?;
    let splits = resolved.routes.iter().flat_map(|route| &route.splits);
    let mut own_targets = Vec::new();
    for chain_target in splits.flat_map(|split| resolved.targets_of(split)) {
        let target_index = routing.add(target(chain_target, site.protocol, in_catalog()));
        own_targets.push(target_index);
    }
    // `targets_of` skips targets in peer clusters. So if the list is empty, every target of the
    // service is in a peer cluster.
    if own_targets.is_empty() {
        return Err(ClosedUpstream::Peer);
    }
    Ok(DirectRoutes {
        routes: site.routes,
        own_targets,
    })
}
