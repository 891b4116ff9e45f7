//! Adds the registrations of a Consul agent to the file of registrations, before the core starts.
//!
//! The two programs may take turns on a node. What Consul's agent has changed since the last import
//! wins. All else stays as Tribune left it, so a service deregistered here does not return.

use tribune_api::agent::{CheckDefinition, ServiceDefinition};
use tribune_sorted::SortedSet;
use tribune_state::Caller;
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::{CheckId, ServiceId};

use super::{FORMAT, Line, PersistedState, RestoreError, SavedRegistrations, read, write_line};
use crate::check::PersistedCheck;
use crate::service::PersistedService;

/// The services and checks to take over from a Consul agent's data directory. Tribune may import
/// them more than once, so this also lists those that Consul's agent has removed since the previous
/// import.
#[derive(Debug, Default)]
pub struct Import {
    pub services: Vec<ImportedService>,
    pub checks: Vec<ImportedCheck>,
    pub reports: Vec<TtlReport>,
    pub removed_services: Vec<ServiceId>,
    pub removed_checks: Vec<CheckId>,
}

#[derive(Debug)]
pub struct ImportedService {
    /// The service's definition, including its id and token but not its checks.
    pub definition: ServiceDefinition,
    /// If this service is a sidecar, the service whose definition declared it.
    pub sidecar_of: Option<ServiceId>,
    /// True if the service was registered with Consul's agent after Tribune last imported that
    /// agent's data, or if this is the first import.
    pub is_new: bool,
}

#[derive(Debug)]
pub struct ImportedCheck {
    /// The check's definition, with its id and name filled in.
    pub definition: CheckDefinition,
    /// The check's service, or the empty id for a check of the node.
    pub service: ServiceId,
    pub token: Caller,
    pub is_maintenance: bool,
    /// True if the check was registered with Consul's agent after Tribune last imported that
    /// agent's data, or if this is the first import.
    pub is_new: bool,
}

/// What a program last reported for a TTL check.
#[derive(Debug)]
pub struct TtlReport {
    pub check: CheckId,
    pub status: CheckStatus,
    pub output: String,
    /// When the TTL expires, in milliseconds since the Unix epoch.
    pub expires_wall_ms: u64,
}

/// The result of merging a Consul agent's services and checks into those that Tribune has saved.
#[derive(Debug)]
pub struct Merged {
    /// The new content of the file in which Tribune saves its services and checks, including the
    /// imported ones.
    pub file: Vec<u8>,
    /// The services that Tribune once imported from Consul's agent, and that were deregistered from
    /// Tribune afterwards. Consul's agent still has them, but they are not imported again.
    pub deregistered_services: Vec<ServiceId>,
    pub deregistered_checks: Vec<CheckId>,
}

impl Import {
    /// Merges these services and checks of a Consul agent into those that Tribune has saved. `file`
    /// is the content of Tribune's file of registrations, or empty if there is no file yet.
    ///
    /// # Errors
    /// If the file is damaged.
    pub fn merge(self, file: &[u8]) -> Result<Merged, RestoreError> {
        let mut saved = read(file)?;
        // Drop the probe results that Tribune saved. They are outdated, because Consul's agent has
        // run on this node in the meantime. The states of TTL checks are kept, because they carry
        // their own expiry time.
        saved
            .states
            .retain(|_, state| state.until_wall_ms.is_some());
        saved
            .services
            .retain(|id, _| !self.removed_services.contains(id));
        saved.checks.retain(|id, check| {
            !self.removed_checks.contains(id) && !self.removed_services.contains(&check.service)
        });

        let mut added = SortedSet::new();
        let mut deregistered_services = Vec::new();
        for ImportedService {
            definition,
            sidecar_of,
            is_new,
        } in self.services
        {
            let id = ServiceId::from(definition.id.as_str());
            let service = PersistedService {
                definition,
                sidecar_of,
                ..Default::default()
            };
            if is_new {
                let replaced = saved.services.insert(id.clone(), service);
                if replaced.is_none() {
                    added.insert(id);
                }
            } else if !saved.services.contains_key(&id) {
                deregistered_services.push(id);
            }
        }

        let mut deregistered_checks = Vec::new();
        for check in self.checks {
            let id = CheckId::from(check.definition.check_id.as_str());
            // If this import adds a service that Tribune does not have, import all of its checks,
            // even those that an earlier import has already seen.
            if check.is_new || added.contains(&check.service) {
                saved.states.remove(&id);
                let check = persisted_check(check, &saved);
                saved.checks.insert(id, check);
            } else if !saved.checks.contains_key(&id) {
                deregistered_checks.push(id);
            }
        }

        for TtlReport {
            check,
            status,
            output,
            expires_wall_ms,
        } in self.reports
        {
            let until_wall_ms = Some(expires_wall_ms);
            let is_newest = saved
                .states
                .get(&check)
                .is_none_or(|state| state.until_wall_ms <= until_wall_ms);
            if is_newest {
                let state = PersistedState {
                    check: check.clone(),
                    status,
                    output,
                    until_wall_ms,
                };
                saved.states.insert(check, state);
            }
        }
        Ok(Merged {
            file: encode(saved),
            deregistered_services,
            deregistered_checks,
        })
    }
}

fn persisted_check(check: ImportedCheck, saved: &SavedRegistrations) -> PersistedCheck {
    let ImportedCheck {
        definition,
        service,
        token,
        is_maintenance,
        is_new: _,
    } = check;
    // Consul does not record whether a check was nested in its service's definition. But nested
    // checks get ids that begin with `service:` and the service's id.
    let within_service = definition
        .check_id
        .starts_with(&format!("service:{service}"));
    // If the check has the same ACL token as its service, store no token for the check. It then
    // always uses the service's token, even after the service is registered again with a new one.
    let shares_token = saved
        .services
        .get(&service)
        .is_some_and(|owner| owner.definition.token == token.expose());
    let token = if shares_token {
        Caller::Anonymous
    } else {
        token
    };
    PersistedCheck {
        definition,
        service,
        within_service,
        maintenance: is_maintenance,
        token,
    }
}

fn encode(saved: SavedRegistrations) -> Vec<u8> {
    let services = saved
        .services
        .into_values()
        .map(|service| Line::Service(service.into()));
    let checks = saved
        .checks
        .into_iter()
        .map(|(id, check)| Line::Check(id, check.into()));
    let states = saved.states.into_values().map(Line::State);
    let mut bytes = Vec::new();
    write_line(&Line::Registrations(FORMAT), &mut bytes);
    write_line(&Line::InheritsStatuses(true), &mut bytes);
    for line in services.chain(checks).chain(states) {
        write_line(&line, &mut bytes);
    }
    write_line(&Line::Saved(bytes.len()), &mut bytes);
    bytes
}
