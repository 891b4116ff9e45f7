//! The format of `state.bin` in Consul's archives: a header followed by records. Each record is one
//! byte for its type and one MessagePack value.
//!
//! Source: archives of Consul 1.8.7 and 1.23, compared with the answers of their HTTP API.

mod acl;
pub(crate) mod entries;
pub(crate) mod head;
mod mesh;
mod mesh_export;
pub(crate) mod msgpack;
pub(crate) mod read;
mod rows;
mod spelling;
pub(crate) mod version;
pub(crate) mod write;

/// The format version in the `meta.json` of Consul's archives.
pub(crate) const VERSION: u64 = 1;

const REGISTER: u8 = 0;
const KEY: u8 = 2;
const SESSION: u8 = 3;
const TOMBSTONE: u8 = 5;
const COORDINATES: u8 = 6;
const PREPARED_QUERY: u8 = 7;
const AUTOPILOT: u8 = 9;
const INTENTION: u8 = 12;
const CA_ROOT: u8 = 13;
const CA_KEY: u8 = 14;
const CA_CONFIG: u8 = 15;
const INDEX: u8 = 16;
const CONFIG_ENTRY: u8 = 22;
const SYSTEM_METADATA: u8 = 31;

const NO_LEGACY: &str = "they are older than Consul 1.4";
const NO_PEERING: &str = "Tribune has no cluster peering";
const INTERNAL: Option<(&str, &str)> = Some((crate::INTERNAL_RECORDS, "only Consul needs them"));

/// A record type's code and name. If a restore leaves such records out, the third field holds their
/// label in the report and the reason.
type RecordType = (u8, &'static str, Option<(&'static str, &'static str)>);

const RECORD_TYPES: &[RecordType] = &[
    (REGISTER, "Register", None),
    (KEY, "KVS", None),
    (SESSION, "Session", None),
    (4, "ACL", Some(("legacy ACL tokens", NO_LEGACY))),
    (TOMBSTONE, "Tombstone", INTERNAL),
    (COORDINATES, "CoordinateBatchUpdate", None),
    (PREPARED_QUERY, "PreparedQuery", None),
    (AUTOPILOT, "Autopilot", None),
    (11, "ACLBootstrap", INTERNAL),
    (INTENTION, "Intention", None),
    (CA_ROOT, "ConnectCA", None),
    (CA_KEY, "ConnectCAProviderState", None),
    (CA_CONFIG, "ConnectCAConfig", None),
    (INDEX, "Index", INTERNAL),
    (17, "ACLToken", None),
    (19, "ACLPolicy", None),
    (CONFIG_ENTRY, "ConfigEntry", None),
    (23, "ACLRole", None),
    (25, "ACLBindingRule", None),
    (27, "ACLAuthMethod", None),
    (29, "ChunkingState", INTERNAL),
    (30, "FederationState", INTERNAL),
    (SYSTEM_METADATA, "SystemMetadata", INTERNAL),
    // Virtual IP records are redundant, because each service row contains its virtual address.
    (32, "ServiceVirtualIP", INTERNAL),
    (33, "FreeVirtualIP", INTERNAL),
    (35, "Peering", Some(("peering records", NO_PEERING))),
    (
        38,
        "PeeringTrustBundle",
        Some(("peering records", NO_PEERING)),
    ),
    (40, "PeeringSecrets", Some(("peering records", NO_PEERING))),
    (
        42,
        "Resource",
        Some((
            "resources",
            "Tribune does not have Consul's experimental API",
        )),
    ),
];

pub(crate) fn record_name(kind: tribune_state::acl::AclKind) -> &'static str {
    RECORD_TYPES
        .iter()
        .find(|(code, _, _)| *code == acl::code(kind))
        .map_or("", |(_, name, _)| *name)
}
