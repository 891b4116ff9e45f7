//! Determines the services behind an ingress or terminating gateway, and checks the host names in
//! an ingress gateway's certificate.
//!
//! A gateway's configuration entry has a list of *items*. An item names one service, or is the
//! wildcard `*`. `wildcard_services` finds the services that `*` stands for, `expand` pairs each
//! service with its item, and `services` lists them for the API.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_api::json::is_default;
use tribune_mesh_model::codec::Field;
use tribune_mesh_model::entry::{
    IngressGateway, IngressService, LinkedService, TerminatingGateway, read_row,
};
use tribune_mesh_model::{EntryRow, EntryTables, ProxyKind, WILDCARD, kind};
use tribune_ordering::{CollectOrdered as _, Order as _};
use tribune_state::catalog::{Instance, SERVER_SERVICE};

use crate::discovery_chain::chain_protocol_of;
use crate::validation::{InvalidEntry, require};

/// The estimated memory of one [`GatewayService`], including its names and the spare capacity of
/// the list that holds it.
const GATEWAY_SERVICE_BYTES: usize = 1 << 10;

/// An item of a gateway's list of services.
pub(crate) trait Listed {
    fn name(&self) -> &str;
}

impl Listed for IngressService {
    fn name(&self) -> &str {
        &self.name
    }
}

impl Listed for LinkedService {
    fn name(&self) -> &str {
        &self.name
    }
}

/// Returns each service of a gateway along with the item that configures it. A wildcard item
/// expands to the services in `wildcard` that have no item of their own.
pub(crate) fn expand<'a, T: Listed>(
    items: &'a [T],
    wildcard: &'a [String],
) -> impl Iterator<Item = (&'a str, &'a T)> {
    items.iter().flat_map(move |item| {
        let is_wildcard = item.name() == WILDCARD;
        let names = if is_wildcard {
            unlisted(wildcard, items)
        } else {
            vec![item.name()]
        };
        names.into_iter().map(move |name| (name, item))
    })
}

/// Returns the `services` that are not listed by name in `items`, the service list of a gateway's
/// configuration entry.
fn unlisted<'a, T: Listed>(services: &'a [String], items: &[T]) -> Vec<&'a str> {
    let listed = items.iter().map(Listed::name).collect_set();
    services
        .iter()
        .map(String::as_str)
        .filter(|name| !listed.contains(name))
        .collect()
}

/// Returns the services that a gateway's wildcard stands for. For an ingress gateway, these are the
/// services in the mesh. For a terminating gateway, they are the services outside it.
pub fn wildcard_services(gateway: ProxyKind, catalog: &[Instance]) -> Vec<String> {
    let services = || catalog.iter().map(|instance| &instance.service);
    // The names of the services in the mesh are in lower case, so the search below must use lower
    // case too.
    let mut in_mesh: Vec<_> = services()
        .filter_map(|row| Some(row.connect_destination()?.to_string()))
        .collect();
    in_mesh.order();

    // Proxies and gateways have a kind, and ordinary services have none.
    let ordinary =
        services().filter(|row| row.kind.is_empty() && row.service.as_str() != SERVER_SERVICE);
    let mut names: Vec<_> = ordinary.map(|row| row.service.to_string()).collect();
    names.order();
    names.dedup();

    let wants_mesh = gateway == ProxyKind::IngressGateway;
    names.retain(|name| {
        let is_in_mesh = in_mesh.binary_search(&name.to_lowercase()).is_ok();
        is_in_mesh == wants_mesh
    });
    names
}

/// Returns the host names from an entry that belong in the certificate of its gateway.
pub fn host_names(entry: &IngressGateway) -> Vec<String> {
    let mut names = Vec::new();
    for service in entry.services().filter(|service| service.name != WILDCARD) {
        for host in service.hosts.iter() {
            let name = host.split(':').next().unwrap_or_default().to_lowercase();
            // A certificate for `localhost` could impersonate an agent to the clients of
            // its HTTPS API.
            if name != WILDCARD && name != "localhost" {
                names.push(name);
            }
        }
    }
    names.order();
    names.dedup();
    names
}

/// Returns true if a certificate for `host` could impersonate a server. `host` must be in lower
/// case, and `domain` is the cluster's DNS domain.
///
/// A name such as `server.dc1.consul` is recognized by its form alone. A wildcard such as
/// `*.dc1.consul` counts only if `dc1` is in `datacenters`, because the label might otherwise not
/// name a datacenter at all.
pub fn is_name_of_server(host: &str, domain: &str, datacenters: &BTreeSet<String>) -> bool {
    /// The servers of a datacenter have the name `server.<datacenter>.consul`. These labels can
    /// stand in the datacenter's place, but select a kind of DNS lookup instead. For example,
    /// `server.service.consul` is just the name of a service called `server`.
    const LOOKUPS: [&str; 6] = ["ingress", "service", "connect", "virtual", "query", "node"];
    let suffix = format!(".{}", domain.trim_matches('.').to_lowercase());
    let Some(subdomain) = host.trim_end_matches('.').strip_suffix(&suffix) else {
        return false;
    };

    // Read `<server or *>.<datacenter>` from the right. Labels further left do not matter.
    let mut labels = subdomain.rsplit('.');
    let Some(datacenter) = labels.next() else {
        return false;
    };
    if LOOKUPS.contains(&datacenter) {
        return false;
    }
    match labels.next() {
        Some(WILDCARD) => datacenters
            .iter()
            .any(|known| known.eq_ignore_ascii_case(datacenter)),
        Some("server") => true,
        _ => false,
    }
}

/// Checks the host names that a write adds to an `ingress-gateway` entry. These names end up in the
/// gateway's certificate.
///
/// # Errors
/// Fails if a new name would let the gateway impersonate the cluster's servers, as
/// `server.dc1.consul` would. Names that the entry already had are accepted.
pub fn check_hosts(
    entries: &EntryTables,
    new: &EntryRow,
    domain: &str,
    datacenters: &BTreeSet<String>,
) -> Result<(), InvalidEntry> {
    if new.kind != kind::INGRESS {
        return Ok(());
    }
    let old_hosts = entries
        .get(kind::INGRESS, &new.name)
        .map(|old| host_names(&read_row(old)));
    for host in host_names(&read_row(new)) {
        let was_listed = old_hosts
            .as_ref()
            .is_some_and(|hosts| hosts.contains(&host));
        require!(
            was_listed || !is_name_of_server(&host, domain, datacenters),
            "Host {host:?} is the name of a server, which no gateway's certificate may have"
        );
    }
    Ok(())
}

/// One service at one gateway, as `catalog/gateway-services` returns it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GatewayService {
    pub gateway: ServiceRef,
    pub service: ServiceRef,
    pub gateway_kind: String,
    #[serde(skip_serializing_if = "is_default")]
    pub port: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: String,
    #[serde(skip_serializing_if = "is_default")]
    pub hosts: Vec<String>,
    #[serde(rename = "CAFile", skip_serializing_if = "is_default")]
    pub ca_file: String,
    #[serde(skip_serializing_if = "is_default")]
    pub cert_file: String,
    #[serde(skip_serializing_if = "is_default")]
    pub key_file: String,
    #[serde(rename = "SNI", skip_serializing_if = "is_default")]
    pub sni: String,
    #[serde(skip_serializing_if = "is_default")]
    pub from_wildcard: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub auto_host_rewrite: bool,
    pub create_index: u64,
    pub modify_index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceRef {
    pub name: String,
}

/// Returns the services of the gateway whose entry is `row`, sorted by name. `wildcard` lists the
/// services that `*` stands for. `reserve` is called with the estimated size in bytes of each
/// result, so that the caller can limit memory use.
///
/// # Errors
/// Returns the first error from `reserve`.
pub fn services<E>(
    entries: &EntryTables,
    row: &EntryRow,
    wildcard: &[String],
    mut reserve: impl FnMut(usize) -> Result<(), E>,
) -> Result<Vec<GatewayService>, E> {
    let common_fields = |service: &str, item: &dyn Listed| GatewayService {
        gateway: ServiceRef {
            name: row.name.clone(),
        },
        service: ServiceRef {
            name: service.to_owned(),
        },
        gateway_kind: row.kind.clone(),
        from_wildcard: item.name() == WILDCARD,
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
        ..GatewayService::default()
    };

    let mut services = Vec::new();
    if row.kind == kind::INGRESS {
        // `row.links` lists the services that the gateway's entry names, on any of its listeners.
        let named_in_entry = row
            .links
            .iter()
            .map(|link| link.to_ascii_lowercase())
            .collect_set();
        for listener in read_row::<IngressGateway>(row).listeners.iter() {
            for (service, item) in expand(&listener.services, wildcard) {
                // A service that the gateway's entry includes only through `*` must have the
                // listener's protocol. One that the entry names, even on another listener, is
                // included whatever its protocol.
                let is_named = named_in_entry.contains(&service.to_ascii_lowercase());
                if is_named || listener.protocol == chain_protocol_of(entries, service) {
                    reserve(GATEWAY_SERVICE_BYTES + item.hosts.heap_bytes())?;
                    services.push(GatewayService {
                        port: listener.port,
                        protocol: listener.protocol.to_string(),
                        hosts: item.hosts.to_vec(),
                        ..common_fields(service, item)
                    });
                }
            }
        }
    } else {
        for (service, item) in expand(&read_row::<TerminatingGateway>(row).services, wildcard) {
            reserve(GATEWAY_SERVICE_BYTES + item.heap_bytes())?;
            services.push(GatewayService {
                ca_file: item.ca_file.clone(),
                cert_file: item.cert_file.clone(),
                key_file: item.key_file.clone(),
                sni: item.sni.clone(),
                auto_host_rewrite: !item.disable_auto_host_rewrite,
                ..common_fields(service, item)
            });
        }
    }
    services.order_by(|one, other| one.service.name.cmp(&other.service.name));
    Ok(services)
}
