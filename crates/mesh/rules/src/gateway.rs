//! The services behind an ingress or terminating gateway.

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

use crate::chain::protocol_of;
use crate::validation::{InvalidEntry, require};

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

/// Each service with its item. A wildcard stands for the ones in `wildcard` that have no item.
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

/// The services that have no item of their own.
fn unlisted<'a, T: Listed>(services: &'a [String], items: &[T]) -> Vec<&'a str> {
    let listed = items.iter().map(Listed::name).collect_set();
    services
        .iter()
        .map(String::as_str)
        .filter(|name| !listed.contains(name))
        .collect()
}

/// The services that a wildcard stands for: at an ingress gateway the ones in the mesh, and at a
/// terminating one all others.
pub fn wildcard_services(gateway: ProxyKind, catalog: &[Instance]) -> Vec<String> {
    let rows = || catalog.iter().map(|instance| &instance.service);
    let mut in_mesh: Vec<_> = rows()
        .filter_map(|row| Some(row.connect_destination()?.to_string()))
        .collect();
    in_mesh.order();
    let plain = rows().filter(|row| row.kind.is_empty() && row.service.as_str() != SERVER_SERVICE);
    let mut names: Vec<_> = plain.map(|row| row.service.to_string()).collect();
    names.order();
    names.dedup();
    let wants_mesh = gateway == ProxyKind::IngressGateway;
    names.retain(|name| in_mesh.binary_search(&name.to_lowercase()).is_ok() == wants_mesh);
    names
}

/// The names from an entry that the certificate of its gateway has.
pub fn host_names(entry: &IngressGateway) -> Vec<String> {
    let mut names = Vec::new();
    for service in entry.services().filter(|service| service.name != WILDCARD) {
        for host in service.hosts.iter() {
            let name = host.split(':').next().unwrap_or_default().to_lowercase();
            // Callers of the HTTPS API know an agent as `localhost`.
            if name != WILDCARD && name != "localhost" {
                names.push(name);
            }
        }
    }
    names.order();
    names.dedup();
    names
}

/// True if a certificate with this host, in lower case, would pass for that of a server: by its
/// name in any datacenter, or by a wildcard in one of `datacenters`. `domain` is that of DNS.
pub fn is_name_of_server(host: &str, domain: &str, datacenters: &BTreeSet<String>) -> bool {
    /// In DNS, these follow the name of a service or a node, and not `server`.
    const LOOKUPS: [&str; 6] = ["ingress", "service", "connect", "virtual", "query", "node"];
    let suffix = format!(".{}", domain.trim_matches('.').to_lowercase());
    let Some(start) = host.trim_end_matches('.').strip_suffix(&suffix) else {
        return false;
    };
    let mut labels = start.rsplit('.');
    let datacenter = labels
        .next()
        .filter(|datacenter| !LOOKUPS.contains(datacenter));
    datacenter.is_some_and(|datacenter| match labels.next() {
        Some(WILDCARD) => datacenters
            .iter()
            .any(|known| known.eq_ignore_ascii_case(datacenter)),
        label => label == Some("server"),
    })
}

/// # Errors
/// If the entry of an ingress gateway gains the name of a server as a host.
pub fn check_hosts(
    entries: &EntryTables,
    new: &EntryRow,
    domain: &str,
    datacenters: &BTreeSet<String>,
) -> Result<(), InvalidEntry> {
    if new.kind != kind::INGRESS {
        return Ok(());
    }
    let known = entries
        .get(kind::INGRESS, &new.name)
        .map(|old| host_names(&read_row(old)));
    for host in host_names(&read_row(new)) {
        require!(
            !is_name_of_server(&host, domain, datacenters)
                || known.iter().flatten().any(|old| *old == host),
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

/// The services of the gateway with this entry, by their names. `take` gets the memory of each.
///
/// # Errors
/// The first one of `take`.
pub fn services<E>(
    entries: &EntryTables,
    row: &EntryRow,
    wildcard: &[String],
    mut take: impl FnMut(usize) -> Result<(), E>,
) -> Result<Vec<GatewayService>, E> {
    let link = |service: &str, item: &dyn Listed| GatewayService {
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
    let mut all = Vec::new();
    if row.kind == kind::INGRESS {
        let linked = row
            .links
            .iter()
            .map(|link| link.to_ascii_lowercase())
            .collect_set();
        for listener in read_row::<IngressGateway>(row).listeners.iter() {
            for (service, item) in expand(&listener.services, wildcard) {
                let is_linked = linked.contains(&service.to_ascii_lowercase());
                if is_linked || listener.protocol == protocol_of(entries, service) {
                    take(LINK_BYTES + item.hosts.heap_bytes())?;
                    all.push(GatewayService {
                        port: listener.port,
                        protocol: listener.protocol.to_string(),
                        hosts: item.hosts.to_vec(),
                        ..link(service, item)
                    });
                }
            }
        }
    } else {
        for (service, item) in expand(&read_row::<TerminatingGateway>(row).services, wildcard) {
            take(LINK_BYTES + item.heap_bytes())?;
            all.push(GatewayService {
                ca_file: item.ca_file.clone(),
                cert_file: item.cert_file.clone(),
                key_file: item.key_file.clone(),
                sni: item.sni.clone(),
                auto_host_rewrite: !item.disable_auto_host_rewrite,
                ..link(service, item)
            });
        }
    }
    all.order_by(|one, other| one.service.name.cmp(&other.service.name));
    Ok(all)
}

/// A [`GatewayService`] with its names, in a list that may be half empty.
const LINK_BYTES: usize = 1 << 10;
