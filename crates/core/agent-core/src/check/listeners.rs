//! Assigns the listeners of proxies to the checks that they expose.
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
    if !state.checks.exposes.is_due {
        return;
    }
    state.checks.exposes.is_due = false;

    let exposed = checks_to_expose(state);
    let mut ports = std::mem::take(&mut state.checks.exposes.ports);
    for (id, _) in ports.remove_if(|id, _| !exposed.contains_key(id)) {
        set_listener(state, &id, None);
    }

    let mut used: SortedSet<u16> = ports.values().copied().collect();
    for (id, host) in exposed {
        let current_port = ports.get(&id).copied();
        let mut range = state.settings.proxy_ports.expose.clone();
        let Some(port) = current_port.or_else(|| range.find(|port| !used.contains(port))) else {
            state
                .effects
                .push(Effect::Note(Note::NotExposed { check: id.clone() }));
            set_listener(state, &id, None);
            continue;
        };
        used.insert(port);
        ports.insert(id.clone(), port);
        set_listener(state, &id, Some(Listener { host, port }));
    }
    state.checks.exposes.ports = ports;
}

/// The checks to expose, each with the host of its listener.
fn checks_to_expose(state: &State) -> SortedMap<CheckId, String> {
    let mut exposed = SortedMap::new();
    for (service, host) in state.checks.exposes.proxies.values() {
        for id in state.checks.of_service(service) {
            if state
                .checks
                .get(&id)
                .is_some_and(|check| can_be_exposed(&check.plan.run))
            {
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

fn set_listener(state: &mut State, id: &CheckId, listener: Option<Listener>) {
    let Some(check) = state.checks.get_mut(id) else {
        return;
    };
    if check.listener == listener {
        return;
    }
    let exposed = listener.as_ref().map(|listener| {
        let exposed_port = listener.port.into();
        OtherFields::of(&HealthCheck {
            exposed_port,
            ..HealthCheck::default()
        })
    });
    Arc::make_mut(&mut check.row).other = exposed.unwrap_or_default();
    check.listener = listener;
    state.check_changed(id);
    register::restart_check(state, id);
}
