//! The other end: the healthy proxies that get the call, and their certificates.

use std::sync::Arc;

use tribune_api::address::host_and_port;
use tribune_api::connect::CaRoots;
use tribune_api::health::CheckServiceNode;
use tribune_mesh_model::ProxyKind;
use tribune_mesh_model::plan::Target;
use tribune_mesh_rules::plan::Way;
use tribune_sidecar::tls::{APPLICATION_PROBE, Identity, Probe};

use super::catalog::{Catalog, failing_check, fault, no_sidecar};
use super::{PROBES_MAX, Passed, Stop};

/// A target that gets traffic.
pub(super) struct Callee<'a> {
    pub target: &'a Target,
    pub healthy: Vec<CheckServiceNode>,
}

/// Why a target gets no traffic, so that the next one of its failover does.
struct Unusable(String);

pub(super) fn find<'a>(
    catalog: &Catalog,
    destination: &str,
    way: &'a Way,
) -> Result<Passed<Vec<Callee<'a>>>, Stop> {
    let mut callees = Vec::new();
    let mut counts = Vec::new();
    let mut notes = Vec::new();
    for failover in &way.choices {
        let mut faults = Vec::new();
        let usable = |target| match healthy(catalog, target) {
            Ok(healthy) => Some(Callee { target, healthy }),
            Err(Unusable(why)) => {
                faults.push(why);
                None
            }
        };
        let callee = failover.iter().find_map(usable);
        let Some(callee) = callee else {
            if failover.first().is_some_and(|target| target.source.name != destination) {
                faults.push(format!(
                    "a service-router, service-splitter or service-resolver of {destination} \
                     sends its calls there"
                ));
            }
            return Err(Stop::Broken(faults.join("; ")));
        };
        let how = if faults.is_empty() { "" } else { " by failover" };
        counts.push(format!(
            "{} healthy for {}{how}",
            callee.healthy.len(),
            target_name(callee.target)
        ));
        notes
            .append(&mut catalog.check_configuration(&callee.healthy, &callee.target.source.name)?);
        callees.push(callee);
    }
    Ok(Passed { result: callees, detail: [vec![counts.join(", ")], notes].concat().join("; ") })
}

fn healthy(catalog: &Catalog, target: &Target) -> Result<Vec<CheckServiceNode>, Unusable> {
    let name = target_name(target);
    let source = &target.source;
    let filter = source.catalog_filter().unwrap_or_default();
    let params = [("datacenter", &*source.datacenter), ("filter", &filter)];
    let all =
        catalog.agent.get::<Vec<CheckServiceNode>>("/v1/health/connect/", &source.name, &params);
    let all = all.map_err(|why| Unusable(format!("{name}: {why}")))?;
    let (healthy, failing): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|instance| failing_check(instance, source.only_passing).is_none());
    Err(Unusable(match failing.first() {
        _ if !healthy.is_empty() => return Ok(healthy),
        Some(first) => catalog
            .rejection(&failing)
            .unwrap_or(format!("{name} has no healthy sidecar: {}", fault(first))),
        None if source.filter.is_empty() => no_sidecar(&name, &source.name),
        None => format!("no sidecar of {name} matches {}", source.filter),
    }))
}

/// Checks the certificates of the source's sidecars, and of the ones that get its call. Returns
/// what it has verified them with.
pub(super) fn verify(
    catalog: &Catalog,
    source: &str,
    callers: &[CheckServiceNode],
    callees: &[Callee<'_>],
) -> Result<Passed<Arc<Identity>>, Stop> {
    let CaRoots { trust_domain, roots, .. } = catalog.get("/v1/connect/ca/roots", "", &[])?;
    let pem: String = roots.into_iter().map(|root| root.root_cert).collect();
    let verifier = Arc::new(Identity::trusting(&trust_domain, &pem));
    let of_source = callers.iter().take(PROBES_MAX).map(|proxy| (proxy, None));
    let of_targets = callees.iter().flat_map(|Callee { target, healthy }| {
        healthy.iter().take(PROBES_MAX).map(|proxy| (proxy, Some(*target)))
    });
    let (mut valid, mut unreachable) = (0, 0);
    for (proxy, target) in of_source.chain(of_targets) {
        let address = address_of(proxy);
        let expected = target.map_or(source, |target| &target.source.name);
        let server_name =
            format!("{}{trust_domain}", target.map_or("", |target| &target.server_name));
        let why = match catalog.agent.runtime.block_on(verifier.probe(
            &address,
            expected,
            &server_name,
        )) {
            Probe::Valid => {
                valid += 1;
                continue;
            }
            Probe::Unreachable => {
                unreachable += 1;
                continue;
            }
            // Envoy does that if its application does not listen, which a caller need not.
            Probe::Closed if target.is_none() => continue,
            Probe::Closed => {
                "it closes the connection, as Envoy does if its application is down".to_owned()
            }
            Probe::Invalid(why) => why.to_string(),
        };
        return Err(Stop::Broken(format!("{} at {address}: {why}", proxy.service.id)));
    }
    let detail = match unreachable {
        0 => format!("{valid} verified"),
        _ => format!("{valid} verified; {unreachable} not checked: this machine cannot reach them"),
    };
    Ok(Passed { result: verifier, detail })
}

/// Asks the sidecars whether they can reach their applications, which may have no check. Returns
/// why one cannot. Envoy, and the built-in proxy of earlier versions, do not tell.
pub(super) fn dead_application(
    catalog: &Catalog,
    verifier: &Arc<Identity>,
    callees: &[Callee<'_>],
) -> Option<String> {
    let is_dead = |service: &str, proxy: &CheckServiceNode| {
        let address = address_of(proxy);
        let probe = verifier.probe(&address, service, APPLICATION_PROBE);
        ProxyKind::of(&proxy.service.kind) == Some(ProxyKind::Sidecar)
            && matches!(catalog.agent.runtime.block_on(probe), Probe::Closed)
    };
    let CheckServiceNode { node, service, .. } = callees.iter().find_map(|callee| {
        let mut proxies = callee.healthy.iter().take(PROBES_MAX);
        proxies.find(|proxy| is_dead(&callee.target.source.name, proxy))
    })?;
    Some(format!(
        "{} on {} cannot connect to its application: start it, or fix its port. With a health \
         check, callers would avoid it",
        service.id, node.node
    ))
}

fn address_of(CheckServiceNode { node, service, .. }: &CheckServiceNode) -> String {
    let host = if service.address.is_empty() { &node.address } else { &service.address };
    host_and_port(host, service.port)
}

pub(super) fn target_name(Target { source, subset, .. }: &Target) -> String {
    let subset = if subset.is_empty() { String::new() } else { format!(" ({subset})") };
    format!("{}{subset} in {}", source.name, source.datacenter)
}
