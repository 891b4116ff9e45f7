//! A service that is registered with this agent. It has two forms: the *definition* that the user
//! gave, and the *row* that is derived from it, which the API shows and the catalog stores.
//!
//! Source: Consul 2.1 documentation, "Services configuration reference"; transcripts
//! agent/service.txt, agent/registration.txt.

pub(crate) mod sidecar;
pub(crate) mod sidecar_ports;
pub(crate) mod validate;

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::address::host_and_port;
use tribune_api::agent::ServiceDefinition;
use tribune_api::catalog::{NodeService, ServiceAddress};
use tribune_api::proxy::ServiceConnect;
use tribune_state::Tags;
use tribune_state::catalog::{Address, ServiceRow, TaggedAddresses};
use tribune_state::ids::ServiceId;

use crate::settings::Settings;

/// A registered service.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    /// The service's definition, as saved on disk.
    pub persisted: Box<PersistedService>,
    /// The service as the agent's HTTP API shows it, and as it is written to the catalog.
    pub row: Arc<ServiceRow>,
    /// True until the tags from the service's definition have been written to the catalog. After
    /// that, if `enable_tag_override` is set, the agent adopts tags that are changed in the catalog
    /// instead of overwriting them.
    ///
    /// `new` sets this, and `anti_entropy` clears it once the service is written. `restore` clears
    /// it for a service loaded from disk, so that a restart does not overwrite the catalog's tags.
    pub has_new_tags: bool,
}

/// A service's definition without its checks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PersistedService {
    pub definition: ServiceDefinition,
    /// The service whose definition declared this one as its sidecar, if any.
    pub sidecar_of: Option<ServiceId>,
    /// True if the service comes from a configuration file. It is then deregistered when its
    /// definition disappears from the files.
    #[serde(default)]
    pub is_declared: bool,
    /// The tags that the agent has adopted from the catalog because `enable_tag_override` is set.
    /// They are used instead of the tags in `definition`.
    #[serde(default)]
    pub catalog_tags: Option<Vec<String>>,
}

impl Service {
    /// Builds a service from its definition. The definition must already be validated, and have its
    /// id filled in.
    pub fn new(persisted: PersistedService, settings: &Settings) -> Service {
        let mut row = ServiceRow::from(to_catalog(&persisted.definition));
        row.node = settings.node.node.clone();
        let tags = persisted
            .catalog_tags
            .as_deref()
            .or(persisted.definition.tags.as_deref());
        row.tags = Some(tags.unwrap_or_default().into());
        Service {
            row: Arc::new(row),
            persisted: persisted.into(),
            has_new_tags: true,
        }
    }

    /// True if anti-entropy should adopt the service's tags from the catalog, instead of
    /// overwriting them with the tags of the definition.
    pub fn prefers_catalog_tags(&self) -> bool {
        self.persisted.definition.enable_tag_override && !self.has_new_tags
    }

    /// Replaces the service's tags with `tags`, which were read from the catalog. This is for
    /// services with `enable_tag_override`, which lets others change the tags in the catalog.
    pub fn take_tags(&mut self, tags: Tags) {
        self.persisted.catalog_tags = Some(tags.to_vec());
        Arc::make_mut(&mut self.row).tags = Some(tags);
    }

    /// Called when a service is registered again. With `enable_tag_override`, keeps the tags that
    /// `old` had adopted from the catalog, unless the new definition has different tags than the
    /// old one.
    pub fn inherit_tags(&mut self, old: &Service) {
        let definition = &self.persisted.definition;
        let new_tags = definition.tags.as_deref().unwrap_or_default();
        let old_tags = old.persisted.definition.tags.as_deref().unwrap_or_default();
        if !definition.enable_tag_override || new_tags != old_tags {
            return;
        }
        if let Some(tags) = &old.persisted.catalog_tags {
            self.take_tags(tags.as_slice().into());
        }
        self.has_new_tags = old.has_new_tags;
    }

    /// True if the catalog's row equals the local row. Addresses that servers add are ignored, and
    /// so are the tags if the catalog may override them.
    pub fn is_synced(&self, in_catalog: &ServiceRow) -> bool {
        if own_addresses(&self.row).ne(own_addresses(in_catalog)) {
            return false;
        }
        // Some fields, such as the indexes, may differ without the service being out of sync. Give
        // them the catalog's values, so that `==` ignores them.
        let mut desired = self.row.as_ref().clone();
        desired.node = in_catalog.node.clone();
        desired.uuid = in_catalog.uuid;
        desired.create_index = in_catalog.create_index;
        desired.modify_index = in_catalog.modify_index;
        desired
            .tagged_addresses
            .clone_from(&in_catalog.tagged_addresses);
        if self.prefers_catalog_tags() {
            desired.tags.clone_from(&in_catalog.tags);
        }
        desired == *in_catalog
    }

    /// The host where the service listens.
    pub fn host<'a>(&'a self, settings: &'a Settings) -> &'a str {
        match self.row.address.as_str() {
            "" => &settings.node.address,
            given => given,
        }
    }

    /// The `host:port` that the service advertises, or `None` if it has no port.
    pub fn target(&self, settings: &Settings) -> Option<String> {
        let port = u16::try_from(self.row.port)
            .ok()
            .filter(|port| *port != 0)?;
        Some(host_and_port(self.host(settings), port))
    }
}

/// Servers add their own entries to a service's tagged addresses, such as a virtual IP address. The
/// keys of those entries start with this prefix.
const SERVER_ADDRESS_PREFIX: &str = "consul-";

/// The tagged addresses of a row, without those that servers add.
fn own_addresses(row: &ServiceRow) -> impl Iterator<Item = (&str, &Address)> {
    let addresses = row.tagged_addresses.iter().flat_map(TaggedAddresses::iter);
    addresses.filter(|(tag, _)| !tag.starts_with(SERVER_ADDRESS_PREFIX))
}

/// Copies those fields of a definition that also exist in the catalog.
fn catalog_fields(definition: &ServiceDefinition) -> NodeService {
    let ServiceDefinition {
        kind,
        id,
        name,
        tags,
        address,
        tagged_addresses,
        meta,
        port,
        ports,
        socket_path,
        weights,
        enable_tag_override,
        locality,
        proxy,
        connect,
        ai,
        check: _,
        checks: _,
        token: _,
    } = definition.clone();
    NodeService {
        kind,
        id,
        service: name,
        tags,
        address,
        tagged_addresses,
        meta,
        port,
        ports,
        socket_path,
        weights,
        enable_tag_override,
        locality,
        ai,
        proxy: proxy.unwrap_or_default(),
        connect: connect.unwrap_or_default(),
        ..NodeService::default()
    }
}

/// The catalog's form of a definition, with the defaults filled in.
fn to_catalog(definition: &ServiceDefinition) -> NodeService {
    let mut service = catalog_fields(definition);
    let named_ports = definition.ports.as_deref().unwrap_or_default();
    service.port = named_ports
        .iter()
        .find(|port| port.default)
        .map_or(definition.port, |port| port.port);
    fill_tagged_addresses(&mut service, definition);
    fill_upstream_defaults(&mut service);
    if !service.connect.native {
        service.connect = ServiceConnect::default();
    }
    service
}

/// If the service's address is an IP address, makes it the default for the tagged LAN and WAN
/// addresses. An empty map of tagged addresses becomes `None`.
fn fill_tagged_addresses(service: &mut NodeService, definition: &ServiceDefinition) {
    let address_keys = match definition.address.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"].as_slice(),
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"].as_slice(),
        Err(_) => [].as_slice(),
    };
    for key in address_keys {
        let service_address = ServiceAddress {
            address: definition.address.clone(),
            port: service.port,
        };
        let addresses = service.tagged_addresses.get_or_insert_default();
        addresses
            .entry((*key).to_owned())
            .or_insert(service_address);
    }
    service
        .tagged_addresses
        .take_if(|addresses| addresses.is_empty());
}

/// Gives each upstream of a proxy the type `service` and the proxy's mesh gateway mode, unless the
/// upstream sets its own.
fn fill_upstream_defaults(service: &mut NodeService) {
    let mode = service.proxy.mesh_gateway.mode.clone();
    for upstream in service.proxy.upstreams.iter_mut().flatten() {
        if upstream.destination_type.is_empty() {
            upstream.destination_type = "service".to_owned();
        }
        if upstream.mesh_gateway.mode.is_empty() {
            upstream.mesh_gateway.mode.clone_from(&mode);
        }
    }
}
