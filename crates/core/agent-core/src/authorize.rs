//! Decides who may change the agent's own services and checks.
//!
//! Source: Consul 2.1 documentation, "Agent HTTP API".

use tribune_api::messages::{NODE_MAINTENANCE_CHECK, SERVICE_MAINTENANCE_CHECK};
use tribune_state::acl::{Denial, Permissions, Resource, may_write_service};
use tribune_state::catalog::{SERF_HEALTH, SERVER_SERVICE};
use tribune_state::ids::{CheckId, ServiceId};

use crate::input::{Request, TtlUpdate};
use crate::register::{self, Origin, ReadyService};
use crate::service::sidecar_ports::SidecarPorts;
use crate::state::State;

/// Checks the permissions for a request. Returns `Ok` for a request that is invalid or refers to an
/// unknown id, because the code that carries out the request will refuse it.
pub(crate) fn authorize(
    state: &State,
    request: &Request,
    permissions: &Permissions,
) -> Result<(), Denial> {
    if *permissions == Permissions::All {
        return Ok(());
    }
    match request {
        Request::RegisterService { definition, .. } => {
            // One definition can yield several services: the service itself and its sidecar.
            let services = register::ready_service(
                state,
                (**definition).clone(),
                Origin::Request,
                &mut SidecarPorts::default(),
            );
            for ReadyService { service, checks } in services.unwrap_or_default() {
                // The caller needs permission for the new service, and for any service that it
                // replaces by using the same id.
                may_write_service(permissions, &service.row)?;
                require_service_write(state, permissions, &service.row.id)?;
                for check in &checks {
                    require_check_write(state, permissions, &check.id)?;
                }
            }
            Ok(())
        }
        Request::RegisterCheck(definition) => {
            // Registering a check needs write permission on the check's service. For a node-level
            // check, the service id is empty, and `require_service_write` then requires write
            // permission on the node instead.
            let service_id = definition.service_id.as_str();
            require_service_write(state, permissions, &service_id.into())?;
            let service = state.services.get(service_id);
            match register::ready_check(state, (**definition).clone(), service, Origin::Request) {
                Ok(check) => require_check_write(state, permissions, &check.id),
                Err(_) => Ok(()),
            }
        }
        Request::DeregisterService(id) | Request::ProbeNow(id) => {
            require_service_write(state, permissions, id)
        }
        Request::DeregisterCheck(id) | Request::UpdateTtl(TtlUpdate { check: id, .. }) => {
            require_check_write(state, permissions, id)
        }
        Request::Maintain { service, .. } => {
            // Without a service, the request is about the node, for which the empty id stands.
            let id = service.clone().unwrap_or_default();
            require_service_write(state, permissions, &id)
        }
        Request::Declare(_)
        | Request::SyncNow
        | Request::Reload(_)
        | Request::Proxies(_)
        | Request::ProxyPort(..) => {
            permissions.require(Resource::Agent.write(&state.settings.node.node))
        }
    }
}

/// Requires write permission for the service with this id, or for the node if the id is empty. An
/// unknown id normally needs no permission, because there is no service to protect.
fn require_service_write(
    state: &State,
    permissions: &Permissions,
    id: &ServiceId,
) -> Result<(), Denial> {
    match state.services.get(id) {
        Some(service) => permissions.require(Resource::Service.write(&service.row.service)),
        None if id.is_empty() => {
            permissions.require(Resource::Node.write(&state.settings.node.node))
        }
        // The service `consul`, under which the servers are listed, is not in `state.services`.
        None if state.settings.server && id.as_str() == SERVER_SERVICE => {
            permissions.require(Resource::Service.write(id))
        }
        None => Ok(()),
    }
}

/// Requires write permission on the service or node that the check `id` belongs to.
///
/// If no such check is registered, its id may still show the owner: `serfHealth` belongs to the
/// node, and the id of a maintenance check names its node or service. Any other unknown id needs no
/// permission, because there is no check to protect.
fn require_check_write(
    state: &State,
    permissions: &Permissions,
    id: &CheckId,
) -> Result<(), Denial> {
    if let Some(check) = state.checks.get(id) {
        return require_service_write(state, permissions, &check.persisted.service);
    }
    if matches!(id.as_str(), SERF_HEALTH | NODE_MAINTENANCE_CHECK) {
        let node = ServiceId::default();
        return require_service_write(state, permissions, &node);
    }
    match id.as_str().strip_prefix(SERVICE_MAINTENANCE_CHECK) {
        Some(service) => require_service_write(state, permissions, &service.into()),
        None => Ok(()),
    }
}
