//! `Connect.SidecarService` defines a service and its sidecar proxy in one registration. Most of a
//! proxy's definition follows from its service, so users may leave it out. This module fills in the
//! name, a free port and the checks, and returns two ordinary services.
//!
//! Source: Consul 2.1 documentation, "Services configuration reference";
//! transcripts/agent/registration.txt.

use tribune_api::agent::{CheckDefinition, ServiceDefinition};
use tribune_api::catalog::rules::{KIND_CONNECT_PROXY, SIDECAR_SUFFIX};
use tribune_api::duration::GoDuration;
use tribune_api::messages;
use tribune_state::ids::ServiceId;

use crate::error::RequestError;
use crate::service::sidecar_ports::SidecarPorts;
use crate::service::{PersistedService, validate};
use crate::state::State;

const LOOPBACK: &str = "127.0.0.1";
/// The interval of the check that tests whether a sidecar listens.
const LISTENING_INTERVAL: GoDuration = GoDuration::from_secs(10);

/// The id of the sidecar of a service.
pub(crate) fn id_of(service: &ServiceId) -> ServiceId {
    format!("{service}{SIDECAR_SUFFIX}").into()
}

/// Expands a definition into the service and its sidecar, if it has one, each with its checks.
pub(crate) fn expand(
    state: &State,
    mut definition: ServiceDefinition,
    ports: &mut SidecarPorts,
) -> Result<Vec<(PersistedService, Vec<CheckDefinition>)>, RequestError> {
    if definition.id.is_empty() {
        definition.id.clone_from(&definition.name);
    }
    let partial_sidecar = definition
        .connect
        .as_mut()
        .and_then(|connect| connect.sidecar_service.take());
    let sidecar = partial_sidecar
        .map(|partial| fill_in(state, &definition, *partial, ports))
        .transpose()?;
    let service_id = ServiceId::from(definition.id.as_str());
    let not_a_sidecar = None;
    let mut services = vec![split(definition, not_a_sidecar)];
    if let Some(sidecar) = sidecar {
        validate::service(&sidecar)?;
        services.push(split(sidecar, Some(service_id)));
    }
    Ok(services)
}

/// Separates a definition from its checks. If it defines a sidecar, `sidecar_of` is the id of the
/// service that the sidecar belongs to.
fn split(
    mut definition: ServiceDefinition,
    sidecar_of: Option<ServiceId>,
) -> (PersistedService, Vec<CheckDefinition>) {
    let first = definition.check.take();
    let others = definition.checks.take().unwrap_or_default();
    let checks = first.into_iter().chain(others).collect();
    let persisted = PersistedService {
        definition,
        sidecar_of,
        ..PersistedService::default()
    };
    (persisted, checks)
}

/// Completes a sidecar's definition with defaults that follow from its service.
fn fill_in(
    state: &State,
    service: &ServiceDefinition,
    mut sidecar: ServiceDefinition,
    ports: &mut SidecarPorts,
) -> Result<ServiceDefinition, RequestError> {
    sidecar.id = format!("{}{SIDECAR_SUFFIX}", service.id);
    if sidecar.name.is_empty() {
        sidecar.name = format!("{}{SIDECAR_SUFFIX}", service.name);
    }
    if sidecar.kind.is_empty() {
        sidecar.kind = KIND_CONNECT_PROXY.to_owned();
    }
    if sidecar.token.is_empty() {
        sidecar.token.clone_from(&service.token);
    }
    sidecar.tags = sidecar.tags.or_else(|| service.tags.clone());
    sidecar.meta = sidecar.meta.or_else(|| service.meta.clone());
    sidecar.locality = sidecar.locality.or_else(|| service.locality.clone());
    if sidecar.address.is_empty() {
        sidecar.address.clone_from(&service.address);
    }

    let mut proxy = sidecar.proxy.take().unwrap_or_default();
    if proxy.destination_service_name.is_empty() {
        proxy.destination_service_name.clone_from(&service.name);
    }
    if proxy.destination_service_id.is_empty() {
        proxy.destination_service_id.clone_from(&service.id);
    }
    if proxy.local_service_address.is_empty() && proxy.local_service_socket_path.is_empty() {
        proxy.local_service_address = LOOPBACK.to_owned();
    }
    if proxy.local_service_port < 1 && proxy.local_service_socket_path.is_empty() {
        proxy.local_service_port = service.port;
    }
    sidecar.proxy = Some(proxy);

    if sidecar.port < 1 && sidecar.socket_path.is_empty() {
        let refusal = || RequestError::Refused(messages::SIDECAR_PORTS_USED.to_owned());
        sidecar.port = ports.choose(state, &sidecar.id).ok_or_else(refusal)?;
    }
    let has_checks = sidecar.check.is_some() || sidecar.checks.is_some();
    if !has_checks && sidecar.port > 0 {
        sidecar.checks = Some(default_checks(service, &sidecar));
    }
    Ok(sidecar)
}

/// Returns the checks of a sidecar that defines none: one tests that it listens, and one mirrors
/// the health of its service.
fn default_checks(
    service: &ServiceDefinition,
    sidecar: &ServiceDefinition,
) -> Vec<CheckDefinition> {
    let host = if sidecar.address.is_empty() {
        LOOPBACK
    } else {
        sidecar.address.as_str()
    };
    vec![
        CheckDefinition {
            name: messages::SIDECAR_CHECK_LISTENING.to_owned(),
            tcp: format!("{host}:{}", sidecar.port),
            interval: LISTENING_INTERVAL,
            ..CheckDefinition::default()
        },
        CheckDefinition {
            name: messages::sidecar_check_alias(&service.id),
            alias_service: service.id.clone(),
            ..CheckDefinition::default()
        },
    ]
}
