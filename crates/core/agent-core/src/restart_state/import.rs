//! Imports the services and checks of a Consul agent into the file in which Tribune saves its own.
//! This happens before Tribune's agent loads that file.
//!
//! The two programs may take turns on a node. What Consul's agent has changed since the last import
//! wins. All else stays as Tribune left it, so a service deregistered in Tribune does not return.
//!
//! Each service or check is therefore in one of these cases:
//! - *New*: registered with Consul's agent since the last import. It is imported.
//! - *Removed* from Consul's agent since the last import. Tribune drops it too.
//! - *Deregistered* from Tribune after an earlier import. It is skipped, and reported.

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
    /// The services that were deregistered from Consul's agent since the previous import.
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
        let is_of_ttl_check = |state: &PersistedState| state.until_wall_ms.is_some();
        saved.states.retain(|_, state| is_of_ttl_check(state));
        saved
            .services
            .retain(|id, _| !self.removed_services.contains(id));
        saved.checks.retain(|id, check| {
            !self.removed_checks.contains(id) && !self.removed_services.contains(&check.service)
        });

        let MergedServices {
            first_seen,
            deregistered: deregistered_services,
        } = merge_services(self.services, &mut saved);
        let deregistered_checks = merge_checks(self.checks, &first_seen, &mut saved);
        for report in self.reports {
            merge_report(report, &mut saved);
        }
        Ok(Merged {
            file: encode(saved),
            deregistered_services,
            deregistered_checks,
        })
    }
}

struct MergedServices {
    /// The services that this import from Consul's agent adds, and that Tribune did not have. An
    /// import normally skips the checks that an earlier import has handled. For these services it
    /// takes all checks, so that the services do not end up without them.
    first_seen: SortedSet<ServiceId>,
    /// The services from an earlier import that have since been deregistered in Tribune. This
    /// import skips them.
    deregistered: Vec<ServiceId>,
}

/// Adds the services to `saved` that were registered with Consul's agent since the last import.
fn merge_services(
    services: Vec<ImportedService>,
    saved: &mut SavedRegistrations,
) -> MergedServices {
    let mut first_seen = SortedSet::new();
    let mut deregistered = Vec::new();
    for imported in services {
        let id = ServiceId::from(imported.definition.id.as_str());
        if imported.is_new {
            let service = PersistedService {
                definition: imported.definition,
                sidecar_of: imported.sidecar_of,
                ..PersistedService::default()
            };
            let replaced = saved.services.insert(id.clone(), service);
            if replaced.is_none() {
                first_seen.insert(id);
            }
        } else if !saved.services.contains_key(&id) {
            deregistered.push(id);
        }
    }
    MergedServices {
        first_seen,
        deregistered,
    }
}

/// Adds the checks to `saved` that were registered with Consul's agent since the last import.
///
/// Returns the ids of the checks from an earlier import that were then deregistered in Tribune.
/// They stay deregistered.
fn merge_checks(
    checks: Vec<ImportedCheck>,
    first_seen_services: &SortedSet<ServiceId>,
    saved: &mut SavedRegistrations,
) -> Vec<CheckId> {
    let mut deregistered = Vec::new();
    for check in checks {
        let id = CheckId::from(check.definition.check_id.as_str());
        // Normally, import only the checks that were registered with Consul's agent since the last
        // import. But if we are adding a service that Tribune did not have, import all its checks,
        // so that it does not end up without them.
        if check.is_new || first_seen_services.contains(&check.service) {
            saved.states.remove(&id);
            let persisted = persisted_check(check, saved);
            saved.checks.insert(id, persisted);
        } else if !saved.checks.contains_key(&id) {
            deregistered.push(id);
        }
    }
    deregistered
}

/// Stores the status of a TTL check in `saved`, unless the status there expires later.
fn merge_report(report: TtlReport, saved: &mut SavedRegistrations) {
    let until_wall_ms = Some(report.expires_wall_ms);
    let is_newest = saved
        .states
        .get(&report.check)
        .is_none_or(|state| state.until_wall_ms <= until_wall_ms);
    if is_newest {
        let state = PersistedState {
            check: report.check.clone(),
            status: report.status,
            output: report.output,
            until_wall_ms,
        };
        saved.states.insert(report.check, state);
    }
}

/// Converts an imported check to the form in which Tribune saves it.
fn persisted_check(check: ImportedCheck, saved: &SavedRegistrations) -> PersistedCheck {
    let ImportedCheck {
        definition,
        service,
        token,
        is_maintenance,
        is_new: _,
    } = check;
    // Tribune saves whether a check was nested in its service's definition, because the HTTP API
    // shows nested checks slightly differently. Consul does not record that, so guess it from the
    // id: by default, nested checks get ids that begin with `service:` and the service's id.
    let within_service = definition
        .check_id
        .starts_with(&format!("service:{service}"));
    // If the check has the same ACL token as its service, store none (`Anonymous`). The check then
    // uses the service's token, even after the service is registered again with a new one.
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

/// Encodes `saved` as the complete file in which the agent keeps its services and checks across
/// restarts. Each line is one JSON value.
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
    // Imported checks would start as critical. This record tells the Tribune agent that loads the
    // file to take their last statuses from the catalog instead.
    write_line(&Line::InheritsStatuses(true), &mut bytes);
    for line in services.chain(checks).chain(states) {
        write_line(&line, &mut bytes);
    }
    // End the file with a marker which says that all bytes before it were written completely. An
    // agent that loads the file then reports damage in those bytes as an error, instead of ignoring
    // it as an interrupted write.
    write_line(&Line::Saved(bytes.len()), &mut bytes);
    bytes
}
