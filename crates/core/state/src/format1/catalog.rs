//! The rows of the catalog in format 1. Fields that only clients use were separate fields of the
//! row, whereas the current format stores them in one JSON object. Node rows have not changed.

use serde::de::DeserializeOwned;
use serde_json::Value;
use tribune_api::catalog::{Locality, NodeService};
use tribune_api::health::HealthCheck;
use tribune_api::service::ServicePort;
use tribune_positional::DeserializePositional;

use crate::catalog::{self as current, CheckStatus, TaggedAddresses, Weights};
use crate::codec::CodecError;
use crate::ids::{CheckId, Index, NodeName, ServiceId, ServiceName};
use crate::shared_strings::{Tags, Text, TextMap};

/// A service instance, as format 1 stored it.
#[derive(DeserializePositional)]
pub(super) struct Service {
    node: NodeName,
    uuid: uuid::Uuid,
    kind: Text,
    id: ServiceId,
    service: ServiceName,
    tags: Option<Tags>,
    address: Text,
    tagged_addresses: Option<TaggedAddresses>,
    meta: Option<TextMap>,
    port: i64,
    /// Each port has a name, a number, and a flag that marks the default port.
    ports: Option<Vec<(String, i64, bool)>>,
    socket_path: String,
    weights: Weights,
    enable_tag_override: bool,
    /// The region and the zone of the instance.
    locality: Option<(String, String)>,
    /// The proxy settings as JSON, or an empty string for the defaults.
    proxy: String,
    /// The Connect settings as JSON, or an empty string for the defaults.
    connect: String,
    proxy_destination: ServiceName,
    connect_native: bool,
    create_index: Index,
    modify_index: Index,
}

impl Service {
    pub fn upgrade(self) -> Result<current::ServiceRow, CodecError> {
        let port = |(name, port, default)| ServicePort {
            name,
            port,
            default,
        };
        let others = NodeService {
            ports: self
                .ports
                .map(|ports| ports.into_iter().map(port).collect()),
            socket_path: self.socket_path,
            enable_tag_override: self.enable_tag_override,
            locality: self
                .locality
                .map(|(region, zone)| Locality { region, zone }),
            proxy: read_proxy(&self.proxy)?,
            connect: read(&self.connect)?,
            ..NodeService::default()
        };
        Ok(current::ServiceRow {
            node: self.node,
            uuid: self.uuid,
            kind: self.kind,
            id: self.id,
            service: self.service,
            tags: self.tags,
            address: self.address,
            tagged_addresses: self.tagged_addresses,
            meta: self.meta,
            port: self.port,
            weights: self.weights,
            proxy_destination: self.proxy_destination,
            connect_native: self.connect_native,
            create_index: self.create_index,
            modify_index: self.modify_index,
            ..current::ServiceRow::from(others)
        })
    }
}

/// A health check, as format 1 stored it.
#[derive(DeserializePositional)]
pub(super) struct Check {
    node: NodeName,
    id: CheckId,
    name: Text,
    status: CheckStatus,
    notes: Text,
    output: String,
    service_id: ServiceId,
    service_name: ServiceName,
    service_tags: Option<Tags>,
    kind: Text,
    interval: Text,
    timeout: Text,
    exposed_port: i64,
    /// The check's definition as JSON, or an empty string for the default.
    definition: String,
    create_index: Index,
    modify_index: Index,
}

impl Check {
    pub fn upgrade(self) -> Result<current::CheckRow, CodecError> {
        let others = HealthCheck {
            exposed_port: self.exposed_port,
            definition: read(&self.definition)?,
            ..HealthCheck::default()
        };
        Ok(current::CheckRow {
            node: self.node,
            id: self.id,
            name: self.name,
            status: self.status,
            notes: self.notes,
            output: self.output,
            service_id: self.service_id,
            service_name: self.service_name,
            service_tags: self.service_tags,
            kind: self.kind,
            interval: self.interval,
            timeout: self.timeout,
            create_index: self.create_index,
            modify_index: self.modify_index,
            ..current::CheckRow::from(others)
        })
    }
}

/// Parses settings that a row stored as JSON. An empty string means the defaults.
fn read<T: Default + DeserializeOwned>(text: &str) -> Result<T, CodecError> {
    if text.is_empty() {
        return Ok(T::default());
    }
    serde_json::from_slice(text.as_bytes()).map_err(|_| CodecError::Bytes)
}

/// Parses proxy settings. Format 1 accepted Envoy extensions of any JSON type. Those that are not
/// objects had no effect, so they are dropped if the settings do not parse with them.
fn read_proxy<T: Default + DeserializeOwned>(text: &str) -> Result<T, CodecError> {
    if let Ok(proxy) = read(text) {
        return Ok(proxy);
    }
    let mut proxy: Value = read(text)?;
    if let Some(extensions) = proxy
        .get_mut("EnvoyExtensions")
        .and_then(Value::as_array_mut)
    {
        extensions.retain(Value::is_object);
    }
    read(&proxy.to_string())
}
