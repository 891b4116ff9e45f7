//! The kinds of configuration entries, and who may read and write them.
//!
//! Source: Consul 2.1 documentation, "Config HTTP API".

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::acl::{Access, Need, Resource};

/// Stands for every service.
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
/// The addresses of `/v1/internal/service-virtual-ip`. The API has no such kind.
pub const MANUAL_ADDRESSES: &str = "service-virtual-ips";
pub const EXPORT_RESOURCE: &str = "exported-services-resource";
/// Consul has no entries of these kinds.
pub const OWN: [&str; 2] = [MANUAL_ADDRESSES, EXPORT_RESOURCE];

/// The name of the only entry of `proxy-defaults`.
pub const GLOBAL: &str = "global";

pub const GATEWAYS: [&str; 2] = [INGRESS, TERMINATING];
/// What the discovery chain of a service is made of.
pub const OF_CHAIN: [&str; 5] = [DEFAULTS, ROUTER, SPLITTER, RESOLVER, MANUAL_ADDRESSES];
/// A service with one of these has a virtual address, even without an instance.
pub(super) const WITH_ADDRESS: [&str; 5] = [DEFAULTS, ROUTER, SPLITTER, RESOLVER, INTENTIONS];

/// The permission for an entry; none if everybody has it.
pub fn need<'a>(kind: &str, name: &'a str, access: Access) -> Option<Need<'a>> {
    Some(match (kind, access) {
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

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct EntryKey {
    pub kind: String,
    /// In lower case.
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
