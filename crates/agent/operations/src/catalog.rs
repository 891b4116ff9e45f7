//! Converts registrations to catalog commands, and limits what a read may ask for.
//! Invariant: a registration that reaches the cluster has a node name, and every service in it has
//! a name. Errors are reported in Consul's order: datacenter, node, address, service, checks.

use std::collections::HashSet;

use tribune_api::catalog::{
    CatalogDeregistration, CatalogRegistration, Node, NodeService, definition_complaint,
};
use tribune_api::messages;
use tribune_http_api::{Api, HttpError, convert, lookup};
use tribune_state::Caller;
use tribune_state::catalog::{Deregister, Register, refuse_strange_checks};
use tribune_state::ids::ServiceId;

pub use crate::validation::WAN_FEDERATION;
use crate::validation::{self, RegistrationError};

const NO_NAMESPACE: &str = "";

/// Validates a registration that a program sends directly to the catalog, and converts it to a
/// command.
///
/// # Errors
/// If the registration is invalid. The error describes the first problem.
pub async fn checked_registration(
    api: &Api,
    caller: &Caller,
    body: CatalogRegistration,
) -> Result<Register, HttpError> {
    // `to_register` consumes `body`, so validate `Meta` now. Its error is reported last.
    let meta_validation = match &body.service {
        Some(service) => validation::check_service_meta(&body.node, service),
        None => Ok(()),
    };
    let command = to_register(body, &api.config.node.datacenter)?;
    let Err(meta_error) = meta_validation else {
        crate::agentless::authorize_registration(api, caller, &command).await?;
        return Ok(command);
    };

    // The service's `Meta` field is invalid, so the registration fails. The request may also
    // contain a health check that names another node or an unknown service. Consul would return
    // that error instead of the one about `Meta`. To return the same error as Consul, look up the
    // node's services and validate the checks.
    let node = lookup::node(api, caller, command.node.node.clone()).await?;
    let services = node.map(|(_, services)| services).unwrap_or_default();
    let service_ids: HashSet<&ServiceId> = services.iter().map(|row| &row.id).collect();
    let has_service = |id: &ServiceId| service_ids.contains(id);
    let message = match refuse_strange_checks(has_service, &command) {
        Ok(()) => meta_error.to_string(),
        Err(refusal) => refusal.to_string(),
    };
    Err(HttpError::rejected(message))
}

/// Converts a registration to a command, without validating the service's `Meta` field. Request
/// handlers should call `checked_registration`, which wraps this function and validates that field
/// too.
///
/// # Errors
/// If the registration is invalid. The error describes the first problem.
pub fn to_register(body: CatalogRegistration, datacenter: &str) -> Result<Register, HttpError> {
    convert_registration(body, datacenter, validation::check_service)
}

/// Converts a registration that a Consul agent sends for its own node to a command.
///
/// Ports and proxy settings are not validated, because their rules differ between Consul versions.
/// The agent has applied its own rules, and would resend a refused service forever.
///
/// # Errors
/// If a name, an address or the metadata is invalid, or a limit is exceeded.
pub fn agent_registration(
    body: CatalogRegistration,
    datacenter: &str,
) -> Result<Register, HttpError> {
    if let Some(service) = &body.service {
        validation::check_agent_service_meta(&body.node, service)
            .map_err(|error| HttpError::rejected(error.to_string()))?;
    }
    convert_registration(body, datacenter, validation::check_name_and_address)
}

/// Validates a registration and converts it to a command. `check_service` validates its service.
fn convert_registration(
    body: CatalogRegistration,
    datacenter: &str,
    check_service: fn(&NodeService) -> Result<(), RegistrationError>,
) -> Result<Register, HttpError> {
    validation::check_node(&body.node, &body.id)
        .map_err(|error| HttpError::rejected(error.to_string()))?;
    if body.address.is_empty() && !body.skip_node_update {
        return Err(HttpError::rejected(messages::MUST_PROVIDE_ADDRESS));
    }

    // As in Consul, the `Check` field comes after the `Checks` list.
    // Source: Consul's behaviour, as recorded in transcripts/random/catalog5.
    let checks: Vec<_> = body
        .checks
        .into_iter()
        .flatten()
        .chain(body.check)
        .collect();
    // The peer names are validated below, in this order: service, checks, node.
    let mut peer_names: Vec<&str> = checks
        .iter()
        .map(|check| check.peer_name.as_str())
        .collect();
    peer_names.push(&body.peer_name);
    if let Some(service) = &body.service {
        check_service(service).map_err(|error| HttpError::rejected(error.to_string()))?;
        peer_names.insert(0, &service.peer_name);
    }
    let tags = body
        .service
        .as_ref()
        .and_then(|service| service.tags.as_deref());
    if let Some(complaint) = definition_complaint(tags, checks.len()) {
        return Err(HttpError::bad(complaint));
    }
    // Reject a registration that names a peer or a non-default partition, since Tribune has
    // neither.
    for peer_name in peer_names {
        validation::check_tenancy(NO_NAMESPACE, &body.partition, peer_name)
            .map_err(|error| HttpError::bad(error.to_string()))?;
    }

    // The rows go into a new vector. `collect` would reuse and shrink the larger allocation of
    // `checks`, which leaves a hole in the heap for each registration.
    let mut check_rows = Vec::with_capacity(checks.len());
    for mut check in checks {
        if check.kind.is_empty() {
            convert::kind_of(&check.definition).clone_into(&mut check.kind);
        }
        check_rows.push(check.into());
    }
    let node = Node {
        id: body.id,
        node: body.node,
        address: body.address,
        datacenter: datacenter.to_owned(),
        tagged_addresses: body.tagged_addresses,
        meta: body.node_meta,
        locality: body.locality,
        ..Node::default()
    };
    Ok(Register {
        node: node.into(),
        skip_node_update: body.skip_node_update,
        service: body.service.map(Into::into),
        checks: check_rows,
    })
}

/// Validates a deregistration, and converts it to a command.
///
/// # Errors
/// If the node's name is missing, or if the request specifies a partition or a peer.
pub fn deregistration(request: CatalogDeregistration) -> Result<Deregister, HttpError> {
    if request.node.is_empty() {
        return Err(HttpError::rejected(messages::MUST_PROVIDE_NODE));
    }
    validation::check_tenancy(NO_NAMESPACE, &request.partition, &request.peer_name)
        .map_err(|error| HttpError::bad(error.to_string()))?;
    let non_empty = |id: String| if id.is_empty() { None } else { Some(id) };
    Ok(Deregister {
        node: request.node.into(),
        service_id: non_empty(request.service_id).map(Into::into),
        check_id: non_empty(request.check_id).map(Into::into),
    })
}

/// Checks the number of tags by which a read filters instances, and returns the tags unchanged.
///
/// # Errors
/// 400 if there are too many tags.
pub fn limit_tags(tags: Vec<String>) -> Result<Vec<String>, HttpError> {
    if tags.len() > TAGS_MAX {
        let text = format!("more than {TAGS_MAX} tags in one request");
        return Err(HttpError::bad(text));
    }
    Ok(tags)
}

/// The most tags that one read may filter by. Each tag is compared with every instance, and
/// `tribune why service` lists the missing tags for each instance.
const TAGS_MAX: usize = 64;
