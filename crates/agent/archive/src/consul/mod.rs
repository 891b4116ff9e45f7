//! The format of `state.bin` in Consul's archives: a header followed by records. Each record is one
//! byte for its type and one MessagePack value.
//!
//! Source: archives of Consul 1.8.7 and 1.23, compared with the answers of their HTTP API.

mod acl;
pub(crate) mod entries;
mod fields;
pub(crate) mod head;
mod losses;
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

// The type bytes of records.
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

// The reasons why a restore leaves records out.
const NO_LEGACY: &str = "they are older than Consul 1.4";
const NO_PEERING: &str = "Tribune has no cluster peering";

/// Says whether a restore skips the records of one type. `None` means that they are restored.
/// Otherwise, it holds the name and the reason that the restore's report shows for them.
type LeftOut = Option<(&'static str, &'static str)>;

const RESTORED: LeftOut = None;
const INTERNAL: LeftOut = Some((crate::INTERNAL_RECORDS, "only Consul needs them"));
const LEGACY_ACL: LeftOut = Some(("legacy ACL tokens", NO_LEGACY));
const PEERING: LeftOut = Some(("peering records", NO_PEERING));
const EXPERIMENTAL: LeftOut = Some((
    "resources",
    "Tribune does not have Consul's experimental API",
));

/// A record's type byte, Consul's name for the type, and whether a restore leaves it out.
type RecordType = (u8, &'static str, LeftOut);

const RECORD_TYPES: &[RecordType] = &[
    (REGISTER, "Register", RESTORED),
    (KEY, "KVS", RESTORED),
    (SESSION, "Session", RESTORED),
    (4, "ACL", LEGACY_ACL),
    (TOMBSTONE, "Tombstone", INTERNAL),
    (COORDINATES, "CoordinateBatchUpdate", RESTORED),
    (PREPARED_QUERY, "PreparedQuery", RESTORED),
    (AUTOPILOT, "Autopilot", RESTORED),
    (11, "ACLBootstrap", INTERNAL),
    (INTENTION, "Intention", RESTORED),
    (CA_ROOT, "ConnectCA", RESTORED),
    (CA_KEY, "ConnectCAProviderState", RESTORED),
    (CA_CONFIG, "ConnectCAConfig", RESTORED),
    (INDEX, "Index", INTERNAL),
    (17, "ACLToken", RESTORED),
    (19, "ACLPolicy", RESTORED),
    (CONFIG_ENTRY, "ConfigEntry", RESTORED),
    (23, "ACLRole", RESTORED),
    (25, "ACLBindingRule", RESTORED),
    (27, "ACLAuthMethod", RESTORED),
    (29, "ChunkingState", INTERNAL),
    (30, "FederationState", INTERNAL),
    (SYSTEM_METADATA, "SystemMetadata", INTERNAL),
    // Virtual IP records are redundant, because each service row contains its virtual address.
    (32, "ServiceVirtualIP", INTERNAL),
    (33, "FreeVirtualIP", INTERNAL),
    (35, "Peering", PEERING),
    (38, "PeeringTrustBundle", PEERING),
    (40, "PeeringSecrets", PEERING),
    (42, "Resource", EXPERIMENTAL),
];

/// Returns Consul's name for the records that hold ACL objects of this kind.
pub(crate) fn record_name(kind: tribune_state::acl::AclKind) -> &'static str {
    RECORD_TYPES
        .iter()
        .find(|(code, _, _)| *code == acl::code(kind))
        .map_or("", |(_, name, _)| *name)
}
