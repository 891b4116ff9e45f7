//! Registers the services and checks of the configuration files. A mistake in one file must not
//! leave a reload half done. So all definitions are validated first. Only then are they registered,
//! and those that the files no longer declare are removed. Other registrations do not change.
//!
//! Invariant: an error changes nothing.

use tribune_api::agent::{CheckRegistration, ServiceDefinition};
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::SERF_HEALTH;
use tribune_state::ids::{CheckId, ServiceId};

use crate::error::RequestError;
use crate::input::{Declarations, DeclaredService};
use crate::register::{self, Origin, ReadyCheck, ReadyService};
use crate::service::sidecar_ports::SidecarPorts;
use crate::settings::Settings;
use crate::state::State;

/// All errors for which an agent with these settings would refuse the declarations, each with the
/// name of its definition. [`RequestError::NotFound`] means a check of a service that no file
/// declares: an agent accepts it if a request has registered that service.
pub fn refusals(settings: Settings, declared: Declarations) -> Vec<RequestError> {
    validate(&State::new(settings), declared).refusals
}

/// Replaces all earlier declarations by these.
///
/// # Errors
/// The first refusal.
pub(crate) fn declare(state: &mut State, declared: Declarations) -> Result<(), RequestError> {
    let validation = validate(state, declared);
    if let Some(error) = validation.refusals.into_iter().next() {
        return Err(error);
    }
    let services: SortedSet<ServiceId> = validation.services.keys().cloned().collect();
    let checks: SortedSet<CheckId> = validation.check_ids.into_keys().collect();
    // Remove last: a removed service loses its checks, unless they now belong to another one.
    for ready in validation.services.into_values() {
        register::put_ready(state, ready, false, Origin::File);
    }
    for ready in validation.checks {
        register::put_check(state, ready, Origin::File);
    }
    drop_others(state, &services, &checks);
    // Most declarations are in the catalog already.
    state.sync.reads_first = true;
    Ok(())
}

/// The valid declarations, ready to register, and the errors.
#[derive(Default)]
struct Validation {
    services: SortedMap<ServiceId, ReadyService>,
    /// The checks that are not part of a service's definition.
    checks: Vec<ReadyCheck>,
    /// The id of each check, with the name of its definition.
    check_ids: SortedMap<CheckId, String>,
    refusals: Vec<RequestError>,
}

/// Validates every definition. Changes nothing.
fn validate(state: &State, declared: Declarations) -> Validation {
    let mut validation = Validation::default();
    let mut ports = SidecarPorts::default();
    for (at, DeclaredService { definition, source }) in declared.services.into_iter().enumerate() {
        let mut label = label("service", at, [&definition.name, &definition.id]);
        if !source.is_empty() {
            label = format!("{label} at {source}");
        }
        let ready = validation.service(state, definition, &mut ports, &label);
        validation
            .refusals
            .extend(ready.err().map(|error| error.about(&label)));
    }
    let all_services_are_known = validation.refusals.is_empty();
    for (at, check) in declared.checks.into_iter().enumerate() {
        let label = label("check", at, [&check.name, &check.id]);
        match validation.check(state, check, &label) {
            Err(RequestError::NotFound(_)) if !all_services_are_known => {}
            done => validation
                .refusals
                .extend(done.err().map(|error| error.about(&label))),
        }
    }
    validation
}

/// The name of a definition for errors.
fn label(kind: &str, at: usize, names: [&String; 2]) -> String {
    let name = names.into_iter().find(|name| !name.is_empty());
    name.map_or_else(
        || format!("{kind}s[{at}]"),
        |name| format!("{kind} {name:?}"),
    )
}

impl Validation {
    fn service(
        &mut self,
        state: &State,
        definition: ServiceDefinition,
        ports: &mut SidecarPorts,
        label: &str,
    ) -> Result<(), RequestError> {
        let ready = register::ready_service(state, definition, Origin::File, ports)?;
        for one in ready {
            for check in &one.checks {
                self.take_id(&check.id, label)?;
            }
            ports.reserve(one.service.row.port);
            let id = one.service.row.id.clone();
            if self.services.insert(id.clone(), one).is_some() {
                let text = format!("service ID \"{id}\" is declared twice");
                return Err(RequestError::Invalid(text));
            }
        }
        Ok(())
    }

    fn check(
        &mut self,
        state: &State,
        check: CheckRegistration,
        label: &str,
    ) -> Result<(), RequestError> {
        let of = ServiceId::from(check.service_id.as_str());
        let here = self.services.get(&of).map(|ready| &ready.service);
        // A service that the files no longer declare is removed after this.
        let registered = here.or(state
            .services
            .get(&of)
            .filter(|service| !service.persisted.is_declared));
        let ready = register::ready_check(state, check, registered, Origin::File)?;
        self.take_id(&ready.id, label)?;
        self.checks.push(ready);
        Ok(())
    }

    /// Refuses an id that another check has: only one of the two would run.
    fn take_id(&mut self, id: &CheckId, label: &str) -> Result<(), RequestError> {
        let text = match self.check_ids.insert(id.clone(), label.to_owned()) {
            Some(first) => format!("check ID \"{id}\" is declared twice, first by {first}"),
            None if id.as_str() == SERF_HEALTH => {
                format!("check ID \"{id}\" is reserved for the node")
            }
            None => return Ok(()),
        };
        Err(RequestError::Invalid(text))
    }
}

/// Removes the services and checks that are no longer declared.
fn drop_others(state: &mut State, services: &SortedSet<ServiceId>, checks: &SortedSet<CheckId>) {
    let declared = state
        .services
        .iter()
        .filter(|(_, service)| service.persisted.is_declared);
    let gone: Vec<ServiceId> = declared
        .map(|(id, _)| id.clone())
        .filter(|id| !services.contains(id))
        .collect();
    for id in gone {
        // A sidecar is removed with its service, so it may be gone already.
        let _ = register::remove_service(state, &id);
    }
    let declared = state
        .checks
        .by_id()
        .iter()
        .filter(|(_, check)| check.is_declared);
    let gone: Vec<CheckId> = declared
        .map(|(id, _)| id.clone())
        .filter(|id| !checks.contains(id))
        .collect();
    for id in gone {
        register::drop_check(state, &id);
    }
}
