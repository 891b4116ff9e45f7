//! The plan of a client without a sidecar, which calls the instances of one service itself.

use tribune_mesh_model::Protocol;
use tribune_mesh_model::plan::{DirectRoutes, Plan, SourceKind, Target};
use tribune_mesh_model::settings::UpstreamConfig;

use super::routes::{Routing, in_catalog, target};
use super::{ClosedUpstream, PlanInputs, forbidden_warnings};
use crate::chain::{self, ChainRequest};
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
/// Each item of `Plan::targets` is a group of instances. Its `server_name` is set to the name that
/// the client uses to request those instances from the agent.
pub fn direct(name: &str, inputs: PlanInputs<'_>) -> Plan {
    let mut routing = Routing::new(inputs.entries, inputs.agent_memory_bytes, false);
    let mut plan = Plan::default();
    match routes(&mut routing, DirectName::parse(name), inputs) {
        Ok(routes) => plan.direct = Some(routes),
        Err(error) => plan
            .warnings
            .push(format!("cannot resolve {name:?}: {error}")),
    }
    let named = |target| Target {
        server_name: name_of(&target, inputs.datacenter),
        ..target
    };
    plan.targets = routing.targets.into_iter().map(named).collect();
    plan.warnings.extend(forbidden_warnings(inputs));
    plan
}

fn name_of(Target { source, subset, .. }: &Target, own_datacenter: &str) -> String {
    let mut name = source.name.clone();
    if !subset.is_empty() {
        name += &format!("/{subset}");
    }
    if source.datacenter != own_datacenter {
        name += &format!("@{}", source.datacenter);
    }
    name
}

fn routes(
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
    let site = routing.site(&request, SourceKind::Catalog, &UpstreamConfig::default())?;

    // Find the service's own instances by compiling the chain again as TCP, which bypasses routers
    // and splitters and applies only the resolver.
    request.overrides.protocol = Protocol::Tcp.into();
    let resolved = chain::compile(inputs.entries, &request)?;
    let splits = resolved.routes.iter().flat_map(|route| &route.splits);
    let mut own_targets = Vec::new();
    for found in splits.flat_map(|split| resolved.targets_of(split)) {
        own_targets.push(routing.add(target(found, site.protocol, in_catalog())));
    }
    if own_targets.is_empty() {
        return Err(ClosedUpstream::Peer);
    }
    Ok(DirectRoutes {
        routes: site.routes,
        own_targets,
    })
}
