//! The rules for nodes and services in registrations and transactions.
//! Rules that depend on what is already registered are checked in `tribune_state`.
//!
//! Source: recordings of Consul's responses: catalog/basic, random/catalog*, random/txn*.

use tribune_api::catalog::rules::{self, is_unspecified};
use tribune_api::catalog::{NodeService, TextMap};
use tribune_api::{messages, metadata};

/// The length of a UUID with hyphens, which is the only accepted form.
const UUID_BYTES: usize = 36;
/// The metadata key that marks a Consul mesh gateway as carrying the traffic between servers.
pub const WAN_FEDERATION: &str = "consul-wan-federation";

/// Why a node or a service is refused.
#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    #[error("{}", messages::MUST_PROVIDE_NODE)]
    NoNode,
    #[error("{}", messages::BAD_NODE_ID_LENGTH)]
    NodeIdLength,
    #[error("{}", messages::BAD_NODE_ID_FORMAT)]
    NodeIdFormat,
    #[error("{}", messages::MUST_PROVIDE_SERVICE)]
    NoService,
    #[error("{}", messages::MUST_PROVIDE_SERVICE_NAME)]
    NoServiceName,
    #[error("{}", messages::INVALID_SERVICE_ADDRESS)]
    ServiceAddress,
    #[error("{}", messages::errors(.0))]
    Fields(Vec<String>),
    #[error("{}", messages::invalid_meta_of_service(node, service, complaint))]
    Metadata {
        node: String,
        service: String,
        complaint: String,
    },
    #[error("Invalid Namespace: {}", messages::NAMESPACES_OTHER_EDITION)]
    Namespace,
    #[error("Invalid Partition: {}", messages::PARTITIONS_OTHER_EDITION)]
    Partition,
    #[error("Invalid PeerName: cluster peering is not implemented yet")]
    Peer,
}

/// Checks the name and the id of a node.
pub fn check_node(name: &str, id: &str) -> Result<(), RegistrationError> {
    if name.is_empty() {
        return Err(RegistrationError::NoNode);
    }
    if id.is_empty() {
        return Ok(());
    }
    if id.len() != UUID_BYTES {
        return Err(RegistrationError::NodeIdLength);
    }
    if id.parse::<uuid::Uuid>().is_err() {
        return Err(RegistrationError::NodeIdFormat);
    }
    Ok(())
}

/// Checks the fields of a service.
pub fn check_service(service: &NodeService) -> Result<(), RegistrationError> {
    let mistakes = rules::mistakes(service);
    if !mistakes.is_empty() {
        return Err(RegistrationError::Fields(mistakes));
    }
    check_name_and_address(service)
}

/// Checks the name and the address of a service. This is the part of [`check_service`] on which all
/// versions of Consul agree.
pub fn check_name_and_address(service: &NodeService) -> Result<(), RegistrationError> {
    if service.service.is_empty() {
        return Err(if service.id.is_empty() {
            RegistrationError::NoService
        } else {
            RegistrationError::NoServiceName
        });
    }
    if is_unspecified(&service.address) {
        return Err(RegistrationError::ServiceAddress);
    }
    Ok(())
}

/// Checks the metadata of a service of `node`.
pub fn check_service_meta(node: &str, service: &NodeService) -> Result<(), RegistrationError> {
    match &service.meta {
        Some(meta) => check_meta(node, service, meta),
        None => Ok(()),
    }
}

/// Checks the metadata of a service that a Consul agent registers. Such a service may set the
/// otherwise reserved key `consul-wan-federation` to `1`.
pub fn check_agent_service_meta(
    node: &str,
    service: &NodeService,
) -> Result<(), RegistrationError> {
    let mut meta = service.meta.clone().unwrap_or_default();
    // Consul's agents may set the reserved key `consul-wan-federation` to `1`. Remove that entry
    // before validating, because `check_meta` would reject it.
    meta.retain(|key, value| key != WAN_FEDERATION || value != "1");
    check_meta(node, service, &meta)
}

fn check_meta(node: &str, service: &NodeService, meta: &TextMap) -> Result<(), RegistrationError> {
    let Some(complaint) = metadata::complaint(meta) else {
        return Ok(());
    };
    let id_or_name = if service.id.is_empty() {
        &service.service
    } else {
        &service.id
    };
    Err(RegistrationError::Metadata {
        node: node.to_owned(),
        service: id_or_name.clone(),
        complaint,
    })
}

/// Refuses namespaces, partitions and peers, which Tribune does not have. The node or service would
/// otherwise be written to the default partition.
pub fn check_tenancy(
    namespace: &str,
    partition: &str,
    peer: &str,
) -> Result<(), RegistrationError> {
    let is_non_default = |name: &str| !name.is_empty() && name != "default";
    if is_non_default(namespace) {
        return Err(RegistrationError::Namespace);
    }
    if is_non_default(partition) {
        return Err(RegistrationError::Partition);
    }
    if !peer.is_empty() {
        return Err(RegistrationError::Peer);
    }
    Ok(())
}
