//! Finds the services for which Consul's agents must get a "deny all" intention.
//!
//! A `service-defaults` or `proxy-defaults` entry may protect a service with something that Tribune
//! cannot pass on to Consul's agents, such as an Envoy extension. Tribune refuses to write such an
//! entry, but a restore can bring one.
//!
//! Invariant: Consul's sidecars then deny all callers, as Tribune's own do.

use std::sync::Arc;

use tribune_api::proxy::ConnectProxy;
use tribune_mesh_model::entry::{
    Action, Entry, IntentionSource, ProxyDefaults, ServiceIntentions, StoredEntries as _,
};
use tribune_mesh_model::{EntryRow, EntryTables, ProxyKind, Registration, WILDCARD, kind};
use tribune_mesh_rules::intention::Intention;
use tribune_mesh_rules::proxy_plan::{self, PlanInputs};

/// Returns a "deny all" intention if the service `destination` relies on a security setting that
/// Consul's agents do not receive from Tribune, such as an Envoy extension in its
/// `service-defaults`. Their proxies would otherwise serve callers without that protection. The
/// result replaces the service's stored intentions.
pub(super) fn denial(entries: &EntryTables, destination: &str) -> Option<Vec<Intention>> {
    let description = denial_reason(entries, destination)?;
    let source = IntentionSource {
        name: WILDCARD.to_owned(),
        action: Action::Deny.into(),
        description,
        ..IntentionSource::default()
    };
    let entry = Entry::from(ServiceIntentions::new(destination, vec![source])).with_defaults();
    Some(Intention::of_row(&Arc::new(entry.to_row())))
}

/// Returns the reason why all callers of `service` must be denied, if there is one.
///
/// Tribune's own sidecars deny all callers if a `service-defaults` or `proxy-defaults` entry has a
/// security setting that they cannot enforce. To reuse that logic, this computes the configuration
/// of an imaginary sidecar that has no intentions and allows connections by default. Any deny rule
/// in the result comes from such a setting, and its name describes the reason.
fn denial_reason(entries: &EntryTables, service: &str) -> Option<String> {
    let sidecar = Registration {
        id: String::new(),
        kind: ProxyKind::Sidecar,
        service: service.to_owned(),
        address: String::new(),
        // `sidecar` is a dummy registration. It is only used to compute which inbound rules a
        // sidecar of `service` would get. Any nonzero port will do, but with port 0 the sidecar
        // would have no inbound listener, and so no rules.
        port: 1,
        proxy: ConnectProxy {
            destination_service_name: service.into(),
            ..ConnectProxy::default()
        },
        exposed_checks: Vec::new(),
    };
    let inputs = PlanInputs {
        entries: &EntryTables::of(&withheld_defaults(entries, service)),
        datacenter: "",
        domain: "",
        allows_by_default: true,
        wildcard: &[],
        forbidden: &[],
        agent_memory_bytes: 0,
    };
    for listener in proxy_plan::build(&sidecar, inputs).listeners {
        for site in listener.sites {
            if let Some(deny_rule) = site.intentions.into_iter().find(|rule| !rule.allows) {
                return Some(deny_rule.name);
            }
        }
    }
    None
}

/// Returns the `proxy-defaults` entry and the `service-defaults` entry of `service`. The caller
/// searches them for security settings that Tribune cannot send to Consul's agents, such as Envoy
/// extensions. If it finds one, all connections to the service are denied, so that the service does
/// not run unprotected.
///
/// The returned `proxy-defaults` has no `Config` field. Consul's agents do receive that field, so
/// its settings must not cause a denial.
fn withheld_defaults(entries: &EntryTables, service: &str) -> Vec<Arc<EntryRow>> {
    let global = ProxyDefaults {
        name: kind::GLOBAL.to_owned(),
        config: None,
        ..entries.proxy_defaults()
    };
    let mut rows = vec![Arc::new(Entry::from(global).to_row())];
    if let Some(service_defaults) = entries.get(kind::DEFAULTS, service) {
        rows.push(service_defaults.clone());
    }
    rows
}
