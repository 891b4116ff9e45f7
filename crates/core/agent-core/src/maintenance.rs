//! Maintenance mode takes a service, or all services of the node, out of discovery while they stay
//! registered. Discovery already leaves out instances with a critical check. So maintenance is just
//! one more check, which stays critical until it is removed.
//!
//! Source: Consul 2.1 documentation, agent maintenance; recording agent/maintenance.

use tribune_api::agent::CheckDefinition;
use tribune_api::messages;
use tribune_state::Caller;
use tribune_state::ids::{CheckId, ServiceId};

use crate::check::PersistedCheck;
use crate::check::plan::CheckPlan;
use crate::error::RequestError;
use crate::register::{self, Origin, ReadyCheck};
use crate::size_limits;
use crate::state::State;

/// Enables or disables maintenance mode for a service, or for the node if `service` is `None`.
pub(crate) fn maintain(
    state: &mut State,
    service: Option<ServiceId>,
    enable: bool,
    reason: String,
    token: Caller,
) -> Result<(), RequestError> {
    if let Some(id) = &service {
        if id.is_empty() {
            return Err(RequestError::Invalid(
                messages::MISSING_SERVICE_ID.to_owned(),
            ));
        }
        if !state.services.contains_key(id) {
            return Err(RequestError::NotFound(messages::unknown_service_id(
                id.as_str(),
            )));
        }
    }
    let definition = maintenance_check(service.as_ref(), reason);
    let check_id: CheckId = definition.check_id.as_str().into();
    if !enable {
        register::drop_check(state, &check_id);
        return Ok(());
    }
    // Enabling maintenance again keeps the first reason. Source: Consul's behaviour, as recorded in
    // transcripts/agent/maintenance.txt.
    if state.checks.by_id().contains_key(&check_id) {
        return Ok(());
    }
    size_limits::refuse_check(&definition.check_id, &definition.name, &definition.notes)?;
    let plan = plan(&definition);
    // A check of the node has the empty service id.
    let service = service.unwrap_or_default();
    let persisted = PersistedCheck {
        definition,
        service,
        within_service: false,
        maintenance: true,
        token,
    };
    let ready = ReadyCheck {
        id: check_id,
        persisted,
        plan,
    };
    register::put_check(state, ready, Origin::Request);
    Ok(())
}

/// The check that represents maintenance mode of a service, or of the node if `service` is `None`.
pub fn maintenance_check(service: Option<&ServiceId>, reason: String) -> CheckDefinition {
    let (id, name, default_reason) = match service {
        Some(service) => (
            format!("{}{service}", messages::SERVICE_MAINTENANCE_CHECK),
            messages::SERVICE_MAINTENANCE_NAME,
            messages::SERVICE_MAINTENANCE_REASON,
        ),
        None => (
            messages::NODE_MAINTENANCE_CHECK.to_owned(),
            messages::NODE_MAINTENANCE_NAME,
            messages::NODE_MAINTENANCE_REASON,
        ),
    };
    CheckDefinition {
        check_id: id,
        name: name.to_owned(),
        notes: if reason.is_empty() {
            default_reason.to_owned()
        } else {
            reason
        },
        ..CheckDefinition::default()
    }
}

/// Describes a maintenance check to the scheduler. Such a check has nothing to run.
pub(crate) fn plan(definition: &CheckDefinition) -> CheckPlan {
    CheckPlan {
        name: definition.name.clone(),
        notes: definition.notes.clone(),
        kind: "maintenance",
        ..CheckPlan::default()
    }
}
