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

/// Validates the services and checks of the configuration files, and returns an error for each
/// definition that an agent with these settings would refuse. Each error names the faulty
/// definition.
///
/// A check whose service is in no file yields [`RequestError::NotFound`]. That may be a false
/// alarm, because this function cannot see the services that were registered through the API.
pub fn refusals(settings: Settings, declared: Declarations) -> Vec<RequestError> {
    validate(&State::new(settings), declared).refusals
}

/// Registers the services and checks of the configuration files, and removes those that have
/// disappeared from the files.
///
/// # Errors
/// The error of the first definition that is refused.
pub(crate) fn declare(state: &mut State, declared: Declarations) -> Result<(), RequestError> {
    let validation = validate(state, declared);
    if let Some(error) = validation.refusals.into_iter().next() {
        return Err(error);
    }
    let services: SortedSet<ServiceId> = validation.services.keys().cloned().collect();
    let checks: SortedSet<CheckId> = validation.check_ids.into_keys().collect();
    // Register first, and remove old services afterwards. Removing a service also removes its
    // checks, which must not happen to a check that has moved to another service.
    let replace_existing_checks = false;
    for ready in validation.services.into_values() {
        register::put_ready(state, ready, replace_existing_checks, Origin::File);
    }
    for ready in validation.checks {
        register::put_check(state, ready, Origin::File);
    }
    remove_undeclared(state, &services, &checks);
    // The services and checks in the configuration files rarely change between restarts or reloads,
    // so the catalog probably has most of them already. Read the catalog first, and write only what
    // differs.
    state.sync.reads_first = true;
    Ok(())
}

/// The result of validating the services and checks in the configuration files: those that are
/// ready to register, and the errors for the rest.
#[derive(Default)]
struct Validation {
    services: SortedMap<ServiceId, ReadyService>,
    /// The checks that are not part of a service's definition.
    checks: Vec<ReadyCheck>,
    /// Maps each check id to the name under which error messages refer to its definition, such as
    /// `service "web"`.
    check_ids: SortedMap<CheckId, String>,
    refusals: Vec<RequestError>,
}

/// Validates every definition. Changes nothing.
fn validate(state: &State, declared: Declarations) -> Validation {
    let mut validation = Validation::default();
    let mut ports = SidecarPorts::default();
    for (position, DeclaredService { definition, source }) in
        declared.services.into_iter().enumerate()
    {
        let mut label = label("service", position, &definition.name, &definition.id);
        if !source.is_empty() {
            label = format!("{label} at {source}");
        }
        if let Err(error) = validation.add_service(state, definition, &mut ports, &label) {
            validation.refusals.push(error.about(&label));
        }
    }

    let all_services_are_known = validation.refusals.is_empty();
    for (position, check) in declared.checks.into_iter().enumerate() {
        let label = label("check", position, &check.name, &check.id);
        match validation.add_check(state, check, &label) {
            Ok(()) => {}
            // Do not report that the check's service is missing if a service definition was
            // invalid. That may be the very service, and its error is already reported.
            Err(RequestError::NotFound(_)) if !all_services_are_known => {}
            Err(error) => validation.refusals.push(error.about(&label)),
        }
    }
    validation
}

/// Identifies a definition in errors: by its name, or else its id, or else its position in the
/// list.
fn label(kind: &str, position: usize, name: &str, id: &str) -> String {
    if !name.is_empty() {
        format!("{kind} {name:?}")
    } else if !id.is_empty() {
        format!("{kind} {id:?}")
    } else {
        format!("{kind}s[{position}]")
    }
}

impl Validation {
    /// Validates a service definition, including its checks and its sidecar, and records the
    /// result.
    fn add_service(
        &mut self,
        state: &State,
        definition: ServiceDefinition,
        ports: &mut SidecarPorts,
        label: &str,
    ) -> Result<(), RequestError> {
        for ready in register::ready_service(state, definition, Origin::File, ports)? {
            for check in &ready.checks {
                self.claim_check_id(&check.id, label)?;
            }
            ports.reserve(ready.service.row.port);
            let id = ready.service.row.id.clone();
            let duplicate = self.services.insert(id.clone(), ready);
            if duplicate.is_some() {
                let text = format!("service ID \"{id}\" is declared twice");
                return Err(RequestError::Invalid(text));
            }
        }
        Ok(())
    }

    /// Validates a check that is defined outside any service definition, and records the result.
    fn add_check(
        &mut self,
        state: &State,
        check: CheckRegistration,
        label: &str,
    ) -> Result<(), RequestError> {
        let service_id = ServiceId::from(check.service_id.as_str());
        let from_files = self.services.get(&service_id).map(|ready| &ready.service);
        // The check's service must be in the new configuration files, or have been registered
        // through the API. A service that only the old files contained is about to be removed.
        let from_api = state
            .services
            .get(&service_id)
            .filter(|service| !service.persisted.is_declared);
        let service = from_files.or(from_api);
        let ready = register::ready_check(state, check, service, Origin::File)?;
        self.claim_check_id(&ready.id, label)?;
        self.checks.push(ready);
        Ok(())
    }

    /// Claims a check id. A duplicate is refused, because only one of the two checks would run.
    fn claim_check_id(&mut self, id: &CheckId, label: &str) -> Result<(), RequestError> {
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

/// Removes the services and checks that came from configuration files, but are missing from the
/// current files. `services` and `checks` hold the ids in the current files.
fn remove_undeclared(
    state: &mut State,
    services: &SortedSet<ServiceId>,
    checks: &SortedSet<CheckId>,
) {
    let services_from_files = state
        .services
        .iter()
        .filter(|(_, service)| service.persisted.is_declared);
    let gone_services: Vec<ServiceId> = services_from_files
        .map(|(id, _)| id.clone())
        .filter(|id| !services.contains(id))
        .collect();
    for id in gone_services {
        // A sidecar is removed with its service, so it may be gone already.
        let _ = register::remove_service(state, &id);
    }

    let checks_from_files = state
        .checks
        .by_id()
        .iter()
        .filter(|(_, check)| check.is_declared);
    let gone_checks: Vec<CheckId> = checks_from_files
        .map(|(id, _)| id.clone())
        .filter(|id| !checks.contains(id))
        .collect();
    for id in gone_checks {
        register::drop_check(state, &id);
    }
}
