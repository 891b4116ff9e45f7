//! Computes the plan of a proxy from its registration and the configuration entries.
//!
//! Invariant: both proxies, `why connection` and `intention suggest` get their facts from here.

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
pub use self::ways::{Callee, Way, callees};

/// What a plan depends on, apart from its proxy.
#[derive(Clone, Copy)]
pub struct PlanInputs<'a> {
    pub entries: &'a EntryTables,
    pub datacenter: &'a str,
    /// That of DNS.
    pub domain: &'a str,
    pub allows_by_default: bool,
    /// The services that a gateway's wildcard stands for.
    pub wildcard: &'a [String],
    /// The services that the proxy's token may not use. Their entries are missing.
    pub forbidden: &'a [String],
    /// With more of it, the plan may be larger. 0 if it is unknown.
    pub agent_memory_bytes: usize,
}

/// A part that cannot work is left out, with a warning.
pub fn build(registration: &Registration, inputs: PlanInputs<'_>) -> Plan {
    let mut builder = Builder::new(registration, inputs);
    match registration.kind {
        ProxyKind::Sidecar => sidecar::add_listeners(&mut builder),
        ProxyKind::IngressGateway => ingress::add_listeners(&mut builder),
        ProxyKind::TerminatingGateway => terminating::add_listener(&mut builder),
    }
    builder.finish()
}

/// Lets the listeners at `0.0.0.0` that other nodes call serve IPv6 too, unless the plan has
/// another listener for that.
pub fn open_to_ipv6(plan: &mut Plan) {
    let addresses = plan
        .listeners
        .iter()
        .filter_map(|listener| listener.address.parse().ok());
    let taken: Vec<_> = addresses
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
            && !taken.contains(&address.port())
        {
            listener.address = format!("[::]:{}", address.port());
            plan.envoy
                .addresses_for_both_families
                .push(listener.address.clone());
        }
    }
}

fn forbidden_warnings(inputs: PlanInputs<'_>) -> impl Iterator<Item = String> {
    let why = |name| format!("the token lacks the permission for the service {name:?}");
    inputs.forbidden.iter().map(why)
}
