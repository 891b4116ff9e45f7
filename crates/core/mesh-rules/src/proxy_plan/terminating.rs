//! Builds the listener of a terminating gateway, which accepts calls to services outside the mesh.
//!
//! The listener has one *site* for each service, and for each subset of a service. A site holds the
//! intentions and routes for the callers that ask for its TLS server name.

use std::sync::Arc;

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{
    LinkedService, ServiceResolver, StoredEntries as _, TerminatingGateway,
};
use tribune_mesh_model::kind;
use tribune_mesh_model::plan::{Site, Target, TlsFiles};
use tribune_ordering::CollectOrdered as _;

use super::builder::{Builder, millis};
use super::routes::{in_catalog, target};
use crate::discovery_chain::{ChainTarget, protocol_of};
use crate::{gateway, or, warnings};

/// Adds the gateway's listener to the plan. Services that the gateway's ACL token may not access
/// are left out.
pub(super) fn add_listener(builder: &mut Builder<'_>) {
    let inputs = builder.inputs;
    let name = &builder.registration.service;
    let entry = inputs.entries.find::<TerminatingGateway>(name);
    if entry.is_none() {
        builder.warn(format!(
            "there is no {} entry named {name:?} yet",
            kind::TERMINATING
        ));
    }
    let entry = entry.unwrap_or_default();
    builder
        .plan
        .warnings
        .extend(warnings::of_missing_sni(&entry.services));

    let forbidden = inputs.forbidden.iter().map(String::as_str).collect_set();
    let mut sites = Vec::new();
    // `inputs.wildcard` lists the services that `*` stands for: those outside the mesh.
    for (service, linked) in gateway::expand(&entry.services, inputs.wildcard) {
        if builder.routing.is_full() {
            break;
        }
        if !forbidden.contains(service) {
            builder.plan.identities.push(service.to_owned());
            sites.extend(sites_of(builder, service, linked));
        }
    }
    builder.add_inbound(sites);
}

/// The subset name that stands for a service as a whole.
const WHOLE_SERVICE: &str = "";

/// Returns the intentions and routes with which the gateway serves `service`. The first element is
/// for the service as a whole, and each further one is for one of its subsets. The list is cut
/// short if the gateway's configuration reaches its memory limit.
fn sites_of(builder: &mut Builder<'_>, service: &str, linked: &LinkedService) -> Vec<Site> {
    let inputs = builder.inputs;
    let resolver = Arc::new(inputs.entries.find_or_empty::<ServiceResolver>(service));
    let whole_service = ChainTarget {
        service: service.to_owned(),
        datacenter: inputs.datacenter.to_owned(),
        connect_timeout: if resolver.connect_timeout.is_set() {
            resolver.connect_timeout
        } else {
            millis(builder.config.connect_timeout_ms)
        },
        resolver: resolver.clone(),
        ..ChainTarget::default()
    };
    let protocol = protocol_of(inputs.entries, service);
    let intentions = builder.intentions(service);
    let if_set = |path: &String| path.is_set().then(|| path.clone());
    let files = TlsFiles {
        ca: if_set(&linked.ca_file),
        cert: if_set(&linked.cert_file),
        key: if_set(&linked.key_file),
    };
    let with_subset = |name: &str| ChainTarget {
        subset: name.to_owned(),
        ..whole_service.clone()
    };

    let subsets = std::iter::once(WHOLE_SERVICE).chain(resolver.subsets.keys().map(String::as_str));
    let mut sites = Vec::new();
    for called_subset in subsets {
        if builder.reserve_site(&intentions).is_err() {
            break;
        }
        // A call to the service as a whole goes to the instances of its default subset.
        let serving_subset = or(called_subset, &resolver.default_subset);
        let instances = with_subset(serving_subset);
        let route = builder.routing.route_to(Target {
            // The TLS server name (SNI) that the gateway sends when it connects to the service's
            // instances.
            server_name: linked.sni.clone(),
            files: files.clone(),
            rewrites_host: !linked.disable_auto_host_rewrite,
            ..target(&instances, protocol, in_catalog())
        });
        sites.push(Site {
            service: service.to_owned(),
            datacenter: inputs.datacenter.to_owned(),
            // The TLS server name (SNI) that a calling proxy sends to the gateway in order to reach
            // this service or subset.
            server_name: with_subset(called_subset).server_name().to_lowercase(),
            protocol,
            intentions: intentions.clone(),
            routes: vec![route],
        });
    }
    sites
}
