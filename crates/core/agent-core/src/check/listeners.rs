//! Assigns ports to exposed checks. A proxy *exposes* a check of its service by opening a listener
//! for it, which the agent probes instead of the service.
//!
//! Invariants: no two checks have the same port; the port of an exposed check does not change.

use std::sync::Arc;

use tribune_api::health::HealthCheck;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::OtherFields;
use tribune_state::ids::CheckId;

use crate::check::expose::Listener;
use crate::check::plan::Run;
use crate::check::probe::ProbeSpec;
use crate::effect::{Effect, Note};
use crate::register;
use crate::state::State;

/// Assigns a listener port on the proxy to each check that a proxy exposes. Checks that are not
/// exposed any more lose their port.
pub(crate) fn assign_listeners(state: &mut State) {
    // The ports need to be assigned again only if a proxy, or a check that runs through a proxy,
    // has changed. `is_due` records such a change.
    if !state.checks.exposes.is_due {
        return;
    }
    state.checks.exposes.is_due = false;

    let exposed = checks_to_expose(state);
    let mut ports = std::mem::take(&mut state.checks.exposes.ports);
    for (id, _) in ports.remove_if(|id, _| !exposed.contains_key(id)) {
        remove_listener(state, &id);
    }

    let mut used_ports: SortedSet<u16> = ports.values().copied().collect();
    for (id, host) in exposed {
        let current_port = ports.get(&id).copied();
        let mut range = state.settings.proxy_ports.expose.clone();
        let first_free_port = || range.find(|port| !used_ports.contains(port));
        let Some(port) = current_port.or_else(first_free_port) else {
            state
                .effects
                .push(Effect::Note(Note::NotExposed { check: id.clone() }));
            remove_listener(state, &id);
            continue;
        };
        used_ports.insert(port);
        ports.insert(id.clone(), port);
        set_listener(state, &id, Some(Listener { host, port }));
    }
    state.checks.exposes.ports = ports;
}

/// Returns the HTTP and gRPC checks that the agent should probe through a listener on the service's
/// mesh proxy, instead of contacting the service directly. This is called *exposing* a check. Each
/// check maps to the host of its listener.
fn checks_to_expose(state: &State) -> SortedMap<CheckId, String> {
    let mut exposed = SortedMap::new();
    for (service, host) in state.checks.exposes.proxies.values() {
        for id in state.checks.of_service(service) {
            let check = state.checks.get(&id);
            if check.is_some_and(|check| can_be_exposed(&check.plan.run)) {
                exposed.entry(id).or_insert_with(|| host.clone());
            }
        }
    }
    exposed
}

fn can_be_exposed(run: &Run) -> bool {
    let Run::Probe(probe) = run else { return false };
    matches!(*probe.spec, ProbeSpec::Http(_) | ProbeSpec::Grpc(_))
}

fn remove_listener(state: &mut State, id: &CheckId) {
    set_listener(state, id, None);
}

/// Sets or removes the listener through which a mesh proxy exposes the check `id`. The agent probes
/// that listener instead of the service. This also updates the check's `ExposedPort` in the
/// catalog, and restarts the check.
fn set_listener(state: &mut State, id: &CheckId, listener: Option<Listener>) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    if check.listener == listener {
        return;
    }
    // A check's catalog row has no dedicated field for `ExposedPort`. It goes into `other`, which
    // holds the fields that the servers store without interpreting them.
    let other_fields = listener.as_ref().map(|listener| {
        let exposed_port = listener.port.into();
        OtherFields::of(&HealthCheck {
            exposed_port,
            ..HealthCheck::default()
        })
    });
    Arc::make_mut(&mut check.row).other = other_fields.unwrap_or_default();
    check.listener = listener;
    state.check_changed(id);
    register::restart_check(state, id);
}
