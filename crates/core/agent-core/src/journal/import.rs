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

/// The registrations of a Consul agent, and what it has removed since the last import.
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
    /// With its id and token, and without checks.
    pub definition: ServiceDefinition,
    /// The service whose registration has defined this one as its sidecar.
    pub sidecar_of: Option<ServiceId>,
    /// True if it was registered since the last import.
    pub is_new: bool,
}

#[derive(Debug)]
pub struct ImportedCheck {
    /// With its id and name.
    pub definition: CheckDefinition,
    /// Empty for a check of the node.
    pub service: ServiceId,
    pub token: Caller,
    pub is_maintenance: bool,
    /// True if it was registered since the last import.
    pub is_new: bool,
}

/// What a program last reported for a TTL check.
#[derive(Debug)]
pub struct TtlReport {
    pub check: CheckId,
    pub status: CheckStatus,
    pub output: String,
    /// In milliseconds since the Unix epoch.
    pub expires_wall_ms: u64,
}

/// The result of an import.
#[derive(Debug)]
pub struct Merged {
    /// The new file of registrations.
    pub file: Vec<u8>,
    /// Consul's agent still has these, but they were deregistered after an earlier import.
    pub deregistered_services: Vec<ServiceId>,
    pub deregistered_checks: Vec<CheckId>,
}

impl Import {
    /// Combines the import with a file of registrations. Pass no bytes if there is no file.
    ///
    /// # Errors
    /// If the file is damaged.
    pub fn merge(self, file: &[u8]) -> Result<Merged, RestoreError> {
        let mut saved = read(file)?;
        // Probes have run elsewhere since then, but a report has its own expiry.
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
                added.extend(replaced.is_none().then_some(id));
            } else if !saved.services.contains_key(&id) {
                deregistered_services.push(id);
            }
        }
        let mut deregistered_checks = Vec::new();
        for check in self.checks {
            let id = CheckId::from(check.definition.check_id.as_str());
            // A service that returns must not do so without its checks.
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
            if saved
                .states
                .get(&check)
                .is_none_or(|own| own.until_wall_ms <= until_wall_ms)
            {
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
    // Consul does not record whether a check came with its service, but the id shows it.
    let within_service = definition
        .check_id
        .starts_with(&format!("service:{service}"));
    // Then it follows its service to another token.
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
