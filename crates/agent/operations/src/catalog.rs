//! Turns registrations into commands of the catalog, and limits what a read may ask for.
//! Invariant: a registration that reaches the cluster names a node, and every service in it has a
//! name. Mistakes are reported in Consul's order: datacenter, node, address, service, checks.

use std::collections::HashSet;

use tribune_api::catalog::{
    CatalogDeregistration, CatalogRegistration, Node, NodeService, definition_complaint,
};
use tribune_api::health::HealthCheck;
use tribune_api::messages;
use tribune_http_api::{Api, HttpError, convert, lookup};
use tribune_state::Caller;
use tribune_state::catalog::{Deregister, Register, refuse_strange_checks};
use tribune_state::ids::ServiceId;

pub use crate::validation::WAN_FEDERATION;
use crate::validation::{self, RegistrationError};

/// The command for the registration of another program.
///
/// # Errors
/// If the registration is invalid. The error names the first mistake.
pub async fn checked_registration(
    api: &Api,
    caller: &Caller,
    body: CatalogRegistration,
) -> Result<Register, HttpError> {
    let sent_service = body.service.as_ref();
    let meta = sent_service.map_or(Ok(()), |sent_service| {
        validation::check_service_meta(&body.node, sent_service)
    });
    let command = to_register(body, &api.config.node.datacenter)?;
    if let Err(meta) = meta {
        // Consul refuses unsuitable checks first, by the rows that are registered now.
        let node = lookup::node(api, caller, command.node.node.clone()).await?;
        let services = node.map(|(_, services)| services).unwrap_or_default();
        let service_ids: HashSet<&ServiceId> = services.iter().map(|row| &row.id).collect();
        let has_service = |id: &ServiceId| service_ids.contains(id);
        let checks = refuse_strange_checks(has_service, &command);
        let why = checks
            .err()
            .map_or_else(|| meta.to_string(), |why| why.to_string());
        return Err(HttpError::internal(why));
    }
    Ok(command)
}

/// The command for a registration, without the checks that need the registered rows.
///
/// # Errors
/// If the registration is invalid. The error names the first mistake.
pub fn to_register(body: CatalogRegistration, datacenter: &str) -> Result<Register, HttpError> {
    registration(body, datacenter, validation::check_service)
}

/// The command for a registration through a Consul agent on its own node. The rules for ports and
/// proxies differ by version. The agent has applied its own, and would send a refused service again
/// and again.
///
/// # Errors
/// If a name, an address or the metadata is invalid, or a limit is exceeded.
pub fn agent_registration(
    body: CatalogRegistration,
    datacenter: &str,
) -> Result<Register, HttpError> {
    if let Some(service) = &body.service {
        validation::check_agent_service_meta(&body.node, service)
            .map_err(|why| HttpError::internal(why.to_string()))?;
    }
    registration(body, datacenter, validation::check_name_and_address)
}

fn registration(
    body: CatalogRegistration,
    datacenter: &str,
    check_service: fn(&NodeService) -> Result<(), RegistrationError>,
) -> Result<Register, HttpError> {
    validation::check_node(&body.node, &body.id)
        .map_err(|why| HttpError::internal(why.to_string()))?;
    if body.address.is_empty() && !body.skip_node_update {
        return Err(HttpError::internal(messages::MUST_PROVIDE_ADDRESS));
    }
    // The single check comes last. Source: recording random/catalog5.
    let checks: Vec<_> = body
        .checks
        .into_iter()
        .flatten()
        .chain(body.check)
        .collect();
    let mut peers: Vec<&str> = checks
        .iter()
        .map(|check| check.peer_name.as_str())
        .collect();
    peers.push(&body.peer_name);
    if let Some(service) = &body.service {
        check_service(service).map_err(|why| HttpError::internal(why.to_string()))?;
        peers.insert(0, &service.peer_name);
    }
    let tags = body
        .service
        .as_ref()
        .and_then(|service| service.tags.as_deref());
    if let Some(complaint) = definition_complaint(tags, checks.len()) {
        return Err(HttpError::bad(complaint));
    }
    for peer in peers {
        validation::check_tenancy("", &body.partition, peer)
            .map_err(|why| HttpError::bad(why.to_string()))?;
    }
    let to_row = |mut check: HealthCheck| {
        if check.kind.is_empty() {
            convert::kind_of(&check.definition).clone_into(&mut check.kind);
        }
        check.into()
    };
    // `collect` would shrink the large list in place, and leave a hole in the heap for each row.
    let mut rows = Vec::with_capacity(checks.len());
    rows.extend(checks.into_iter().map(to_row));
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
        checks: rows,
    })
}

/// # Errors
/// Without a node, or for a partition or a peer.
pub fn deregistration(request: CatalogDeregistration) -> Result<Deregister, HttpError> {
    if request.node.is_empty() {
        return Err(HttpError::internal(messages::MUST_PROVIDE_NODE));
    }
    validation::check_tenancy("", &request.partition, &request.peer_name)
        .map_err(|why| HttpError::bad(why.to_string()))?;
    let named = |text: String| (!text.is_empty()).then_some(text);
    Ok(Deregister {
        node: request.node.into(),
        service_id: named(request.service_id).map(Into::into),
        check_id: named(request.check_id).map(Into::into),
    })
}

/// # Errors
/// 400 for more tags than one read may require.
pub fn limit_tags(tags: Vec<String>) -> Result<Vec<String>, HttpError> {
    if tags.len() > TAGS_MAX {
        let text = format!("more than {TAGS_MAX} tags in one request");
        return Err(HttpError::bad(text));
    }
    Ok(tags)
}

/// The most tags of one read. Each is compared with every instance, and `why` lists the missing
/// ones for each instance.
const TAGS_MAX: usize = 64;
