//! Decides who may change the agent's own services and checks.
//!
//! Source: Consul 2.1 documentation, "Agent HTTP API".

use tribune_api::messages::{NODE_MAINTENANCE_CHECK, SERVICE_MAINTENANCE_CHECK};
use tribune_state::acl::{Denial, Resource, Rights, may_write_service};
use tribune_state::catalog::{SERF_HEALTH, SERVER_SERVICE};
use tribune_state::ids::{CheckId, ServiceId};

use crate::input::{Request, TtlUpdate};
use crate::register::{self, Origin, ReadyService};
use crate::service::sidecar_ports::SidecarPorts;
use crate::state::State;

/// Checks the permissions for a request. One that is invalid, or names an unknown id, passes: it is
/// refused when it is carried out.
pub(crate) fn authorize(state: &State, request: &Request, rights: &Rights) -> Result<(), Denial> {
    let node = &state.settings.node.node;
    let owner = |id: &ServiceId| match state.services.get(id) {
        Some(service) => rights.require(Resource::Service.write(&service.row.service)),
        None if id.is_empty() => rights.require(Resource::Node.write(node)),
        None if state.settings.server && id.as_str() == SERVER_SERVICE => {
            rights.require(Resource::Service.write(id))
        }
        None => Ok(()),
    };
    // Some ids have an owner before such a check exists.
    let check = |id: &CheckId| match (state.checks.get(id), id.as_str()) {
        (Some(old), _) => owner(&old.persisted.service),
        (None, SERF_HEALTH | NODE_MAINTENANCE_CHECK) => owner(&ServiceId::default()),
        (None, id) => id
            .strip_prefix(SERVICE_MAINTENANCE_CHECK)
            .map_or(Ok(()), |id| owner(&id.into())),
    };
    match request {
        _ if *rights == Rights::All => Ok(()),
        Request::RegisterService { definition, .. } => {
            let ready = register::ready_service(
                state,
                (**definition).clone(),
                Origin::Request,
                &mut SidecarPorts::default(),
            );
            for ReadyService { service, checks } in ready.unwrap_or_default() {
                may_write_service(rights, &service.row)?;
                owner(&service.row.id)?;
                checks.iter().try_for_each(|new| check(&new.id))?;
            }
            Ok(())
        }
        Request::RegisterCheck(new) => {
            owner(&new.service_id.as_str().into())?;
            let of = state.services.get(new.service_id.as_str());
            register::ready_check(state, (**new).clone(), of, Origin::Request)
                .map_or(Ok(()), |new| check(&new.id))
        }
        Request::DeregisterService(id) | Request::ProbeNow(id) => owner(id),
        Request::DeregisterCheck(id) | Request::UpdateTtl(TtlUpdate { check: id, .. }) => check(id),
        Request::Maintain { service, .. } => owner(&service.clone().unwrap_or_default()),
        Request::Declare(_)
        | Request::SyncNow
        | Request::Reload(_)
        | Request::Proxies(_)
        | Request::ProxyPort(..) => rights.require(Resource::Agent.write(node)),
    }
}
