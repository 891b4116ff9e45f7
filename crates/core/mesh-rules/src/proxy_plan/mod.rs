//! Computes the plan of a proxy from its registration and the configuration entries. A plan
//! consists of the listeners, routes, destinations and intentions that the proxy needs.
//!
//! Invariant: the built-in proxy, Envoy, and the commands `why connection` and `intention suggest`
//! all get their facts from this module.

mod builder;
mod defaults;
mod direct;
mod ingress;
mod routes;
mod sidecar;
mod terminating;
mod ways;

use std::net::SocketAddr;

use tribune_mesh_model::plan::{Plan, Role};
use tribune_mesh_model::{EntryTables, ProxyKind, Registration};

use self::builder::Builder;
pub use self::defaults::{related_services, with_defaults};
pub use self::direct::{DirectName, direct};
pub use self::sidecar::{ClosedUpstream, check_upstream};
pub use self::ways::{CallPath, Callee, LiveRoute, callees, live_routes};

/// Everything that is needed to compute a proxy's configuration, apart from the proxy's own
/// registration.
#[derive(Clone, Copy)]
pub struct PlanInputs<'a> {
    pub entries: &'a EntryTables,
    pub datacenter: &'a str,
    /// The cluster's DNS domain, such as `consul`.
    pub domain: &'a str,
    /// True if a connection that no intention covers is allowed.
    pub allows_by_default: bool,
    /// The names of the services that `*` matches in a gateway's configuration entry.
    pub wildcard: &'a [String],
    /// The services that the proxy's ACL token may not access. Their configuration entries are
    /// missing from `entries`.
    pub forbidden: &'a [String],
    /// The memory of the agent, or 0 if it is unknown. The size limit for a proxy's configuration
    /// grows with this value.
    pub agent_memory_bytes: usize,
}

/// Computes a proxy's configuration: its listeners, routes, destinations and intentions. A part
/// that cannot work is left out, and is reported in `Plan::warnings`.
pub fn build(registration: &Registration, inputs: PlanInputs<'_>) -> Plan {
    let mut builder = Builder::new(registration, inputs);
    match registration.kind {
        ProxyKind::Sidecar => sidecar::add_listeners(&mut builder),
        ProxyKind::IngressGateway => ingress::add_listeners(&mut builder),
        ProxyKind::TerminatingGateway => terminating::add_listener(&mut builder),
    }
    builder.finish()
}

/// Makes a proxy's listeners on `0.0.0.0` accept IPv6 too, except for upstream listeners. A
/// listener is left as it is if the proxy already has an IPv6 listener on the same port.
pub fn open_to_ipv6(plan: &mut Plan) {
    let addresses = plan
        .listeners
        .iter()
        .filter_map(|listener| listener.address.parse().ok());
    let ipv6_ports: Vec<_> = addresses
        .filter(SocketAddr::is_ipv6)
        .map(|address| address.port())
        .collect();
    for listener in plan
        .listeners
        .iter_mut()
        .filter(|listener| listener.role != Role::Upstream)
    {
        if let Ok(SocketAddr::V4(address)) = listener.address.parse()
            && address.ip().is_unspecified()
            && !ipv6_ports.contains(&address.port())
        {
            listener.address = format!("[::]:{}", address.port());
            plan.envoy
                .addresses_for_both_families
                .push(listener.address.clone());
        }
    }
}

fn forbidden_warnings(inputs: PlanInputs<'_>) -> impl Iterator<Item = String> {
    inputs
        .forbidden
        .iter()
        .map(|name| format!("the token lacks the permission for the service {name:?}"))
}
