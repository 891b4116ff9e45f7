//! Converts configuration entries to and from the rows of the replicated state, and formats those
//! rows for API responses and snapshots.

use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tribune_ordering::Order as _;
use tribune_state::{Index, Secret};

use super::{DecodeError, Entry, EntryKind, ManualAddresses, Mesh, ProxyDefaults};
use crate::codec::{self, DurationForm, Field};
use crate::{EntryRow, EntryTables, kind};

/// Reads typed entries from the tables of the replicated state.
pub trait StoredEntries {
    fn find<T: EntryKind>(&self, name: &str) -> Option<T>;

    /// Returns the entry with this name, or an empty entry if there is none.
    fn find_or_empty<T: EntryKind>(&self, name: &str) -> T {
        self.find(name).unwrap_or_default()
    }

    fn proxy_defaults(&self) -> ProxyDefaults {
        self.find_or_empty(kind::GLOBAL)
    }

    fn mesh(&self) -> Mesh {
        self.find_or_empty(kind::MESH)
    }
}

impl StoredEntries for EntryTables {
    fn find<T: EntryKind>(&self, name: &str) -> Option<T> {
        self.get(T::KIND, name).map(|row| read_row(row))
    }
}

/// Decodes a stored row, which the caller must know to be of kind `T`. Fields that later versions
/// have added are ignored.
pub fn read_row<T: EntryKind>(row: &EntryRow) -> T {
    // The JSON was checked when it was written, so decoding ignores errors.
    codec::decode_checked(&stored_json(row))
}

fn stored_json(row: &EntryRow) -> Value {
    serde_json::from_slice(row.json.expose().as_bytes()).unwrap_or_default()
}

impl Entry {
    /// Converts the entry into a row. The row's Raft indexes are zero until it is stored.
    pub fn to_row(&self) -> EntryRow {
        let mut links: Vec<_> = self.linked_services().into_iter().cloned().collect();
        links.order();
        links.dedup();
        EntryRow {
            links,
            ..new_row(self.kind(), self.name(), self.as_field())
        }
    }

    /// Returns the names of the services to which this entry refers.
    ///
    /// In routers, splitters and resolvers, an empty name means the entry's own service, and is
    /// left out. Intentions and ingress gateways need no such filter, because validation refuses an
    /// empty name.
    fn linked_services(&self) -> Vec<&String> {
        let is_set = |name: &&String| !name.is_empty();
        match self {
            Entry::ServiceIntentions(entry) => {
                entry.sources.iter().map(|source| &source.name).collect()
            }
            Entry::IngressGateway(entry) => entry.services().map(|service| &service.name).collect(),
            Entry::TerminatingGateway(entry) => entry
                .services
                .iter()
                .map(|service| &service.name)
                .filter(is_set)
                .collect(),
            Entry::ServiceRouter(entry) => entry
                .destinations()
                .map(|destination| &destination.service)
                .filter(is_set)
                .collect(),
            Entry::ServiceSplitter(entry) => entry
                .splits
                .iter()
                .map(|split| &split.service)
                .filter(is_set)
                .collect(),
            Entry::ServiceResolver(entry) => {
                let failovers = entry.failover.values();
                let failover_targets = failovers.clone().flat_map(|failover| &failover.targets);
                let targets = entry.redirect.iter().chain(failover_targets);
                let failover_services = failovers.map(|failover| &failover.service);
                targets
                    .map(|target| &target.service)
                    .chain(failover_services)
                    .filter(is_set)
                    .collect()
            }
            _ => Vec::new(),
        }
    }
}

impl ManualAddresses {
    pub fn to_row(&self) -> EntryRow {
        new_row(ManualAddresses::KIND, &self.name, self)
    }
}

fn new_row(kind: &str, name: &str, entry: &dyn Field) -> EntryRow {
    EntryRow {
        kind: kind.to_owned(),
        name: name.to_owned(),
        json: Secret::new(codec::encode(entry).to_string()),
        links: Vec::new(),
        addresses: Vec::new(),
        create_index: Index(0),
        modify_index: Index(0),
    }
}

/// A configuration entry with its Raft indexes, in the form in which it is written to an API
/// response or a snapshot.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct StoredEntry {
    /// The fields of the configuration entry. They are kept as raw JSON, so that API responses also
    /// include fields that only newer versions of Tribune know.
    #[serde(flatten)]
    fields: Value,
    /// The `Hash` field of an API response: the first 8 bytes of the SHA-256 of the stored JSON. It
    /// is `None` when the entry is being written to a snapshot instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<u64>,
    create_index: u64,
    modify_index: u64,
}

impl StoredEntry {
    fn new(row: &EntryRow, fields: Value, hash: Option<u64>) -> StoredEntry {
        StoredEntry {
            fields,
            hash,
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }
}

/// Formats a stored entry as the API returns it.
pub fn shown(row: &EntryRow) -> StoredEntry {
    let digest = Sha256::digest(row.json.expose());
    let hash = u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default());
    StoredEntry::new(row, stored_json(row), Some(hash))
}

/// Formats a stored entry for a Consul snapshot, in which durations are nanoseconds.
///
/// # Errors
/// Fails if Consul has no such kind of entry.
pub fn archived(row: &EntryRow) -> Result<StoredEntry, DecodeError> {
    let (entry, _unknown_keys) = Entry::decode_as(&row.kind, &stored_json(row))?;
    let fields = entry.as_field().encode(DurationForm::Nanos);
    let hash = None;
    Ok(StoredEntry::new(row, fields, hash))
}
