//! Defaults may protect a service with something that Tribune cannot pass on to Consul's agents,
//! such as an Envoy extension. Tribune refuses to write such an entry, but a restore can bring one.
//!
//! Invariant: Consul's sidecars then deny all callers, as Tribune's own do.

use std::sync::Arc;

use tribune_api::proxy::ConnectProxy;
use tribune_mesh_model::entry::{
    Action, Entry, IntentionSource, ProxyDefaults, ServiceIntentions, StoredEntries as _,
};
use tribune_mesh_model::{EntryRow, EntryTables, ProxyKind, Registration, WILDCARD, kind};
use tribune_mesh_rules::intention::Intention;
use tribune_mesh_rules::plan::{self, PlanInputs};

/// Returns the intentions that replace all others for a destination, if its `service-defaults` or
/// the `proxy-defaults` contain a protection that Tribune cannot pass on to Consul's agents.
pub(super) fn denial(entries: &EntryTables, destination: &str) -> Option<Vec<Intention>> {
    let description = reason(entries, destination)?;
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
/// This builds the plan of a sidecar that has no intentions and allows by default. Any deny rule in
/// that plan must come from the defaults, and the name of the rule is the reason.
fn reason(entries: &EntryTables, service: &str) -> Option<String> {
    let sidecar = Registration {
        id: String::new(),
        kind: ProxyKind::Sidecar,
        service: service.to_owned(),
        address: String::new(),
        // A sidecar accepts inbound connections only if it has a port.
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
    for listener in plan::build(&sidecar, inputs).listeners {
        for site in listener.sites {
            if let Some(denial) = site.intentions.into_iter().find(|rule| !rule.allows) {
                return Some(denial.name);
            }
        }
    }
    None
}

/// Returns the defaults entries that Consul's agents do not receive. The `Config` of the global
/// `proxy-defaults` is left out, because the agents receive all of it and enforce it themselves.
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
