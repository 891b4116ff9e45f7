//! The kinds of configuration entries, and who may read and write them.
//!
//! Source: Consul 2.1 documentation, "Config HTTP API".

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::acl::{Access, Need, Resource};

/// The name that matches every service.
pub const WILDCARD: &str = "*";

pub const DEFAULTS: &str = "service-defaults";
pub const ROUTER: &str = "service-router";
pub const SPLITTER: &str = "service-splitter";
pub const RESOLVER: &str = "service-resolver";
pub const INTENTIONS: &str = "service-intentions";
pub const PROXY_DEFAULTS: &str = "proxy-defaults";
pub const MESH: &str = "mesh";
pub const INGRESS: &str = "ingress-gateway";
pub const TERMINATING: &str = "terminating-gateway";
pub const EXPORTS: &str = "exported-services";
/// The kind that stores the addresses set through `/v1/internal/service-virtual-ip`. The config
/// API does not expose this kind.
pub const MANUAL_ADDRESSES: &str = "service-virtual-ips";
/// The kind that stores exported services written through Consul's experimental resource API.
pub const EXPORT_RESOURCE: &str = "exported-services-resource";
/// The kinds that exist only in Tribune. Consul has no configuration entries of these kinds.
pub const OWN: [&str; 2] = [MANUAL_ADDRESSES, EXPORT_RESOURCE];

/// The name of the only entry of `proxy-defaults`.
pub const GLOBAL: &str = "global";

pub const GATEWAYS: [&str; 2] = [INGRESS, TERMINATING];
/// The kinds of entries from which the discovery chain of a service is built.
pub const OF_CHAIN: [&str; 5] = [DEFAULTS, ROUTER, SPLITTER, RESOLVER, MANUAL_ADDRESSES];
/// The kinds of entries that give their service a virtual address, even if it has no instances.
pub(super) const WITH_ADDRESS: [&str; 5] = [DEFAULTS, ROUTER, SPLITTER, RESOLVER, INTENTIONS];

/// Returns the permission needed to read or write an entry, or `None` if everyone may do so.
pub fn need<'a>(kind: &str, name: &'a str, access: Access) -> Option<Need<'a>> {
    Some(match (kind, access) {
        // Intentions for `*` affect all services, so the permission must cover every name.
        (INTENTIONS, Access::Write) if name == WILDCARD => {
            Resource::Intention.write("").and_below()
        }
        (INTENTIONS, _) => Resource::Intention.need(access, name),
        (DEFAULTS | ROUTER | SPLITTER | RESOLVER, _)
        | (INGRESS | TERMINATING | "api-gateway", Access::Read) => {
            Resource::Service.need(access, name)
        }
        (PROXY_DEFAULTS | MESH, Access::Read) => return None,
        _ => Resource::Mesh.need(access, ""),
    })
}

/// Identifies a configuration entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct EntryKey {
    pub kind: String,
    /// The name of the entry, with ASCII letters in lower case.
    pub name: String,
}

impl EntryKey {
    pub fn new(kind: &str, name: &str) -> EntryKey {
        EntryKey {
            kind: kind.to_owned(),
            name: name.to_ascii_lowercase(),
        }
    }
}
