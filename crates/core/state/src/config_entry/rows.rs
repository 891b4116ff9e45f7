//! How the state stores configuration entries, such as `service-defaults`: one row for each entry,
//! keyed by its kind and name. Names are case-insensitive, like service names.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{EntryKey, WILDCARD, kind};
use crate::acl::{Access, RowFilter};
use crate::table::Table;
use crate::{Index, Secret, ServiceName};

/// The estimated memory of one name in `EntryRow::links`, in addition to its characters.
const LINK_BYTES: usize = 48;
/// The estimated memory for each service that a terminating gateway's configuration entry lists,
/// not counting the service's name. It includes the virtual IP address that each such service gets.
const ADDRESSED_LINK_BYTES: usize = 256;

/// One configuration entry, as the state stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct EntryRow {
    pub kind: String,
    pub name: String,
    /// All fields of the entry as JSON, so that a new field does not need a new data format. The
    /// JSON is a secret because some kinds of entries contain keys.
    pub json: Secret<String>,
    /// The services that the entry refers to, sorted by name.
    pub links: Vec<String>,
    /// The virtual IP addresses that the entry reserves for its services, as offsets from
    /// 240.0.0.0. They are assigned when the row is inserted into the table.
    pub addresses: Vec<u32>,
    pub create_index: Index,
    pub modify_index: Index,
}

impl EntryRow {
    pub fn key(&self) -> EntryKey {
        EntryKey::new(&self.kind, &self.name)
    }

    /// Estimates the memory that the entry's fields take.
    pub fn bytes(&self) -> usize {
        let bytes_per_link = if self.kind == kind::TERMINATING {
            ADDRESSED_LINK_BYTES
        } else {
            LINK_BYTES
        };
        let links_bytes: usize = self
            .links
            .iter()
            .map(|link| link.len() + bytes_per_link)
            .sum();
        self.json.expose().len() + links_bytes
    }

    /// Returns the services for which this entry reserves a virtual address.
    pub(super) fn addressed(&self) -> Vec<ServiceName> {
        let names = match self.kind.as_str() {
            kind::TERMINATING => &self.links[..],
            other if kind::WITH_ADDRESS.contains(&other) => std::slice::from_ref(&self.name),
            _ => &[],
        };
        names
            .iter()
            .filter(|name| *name != WILDCARD)
            .map(|name| ServiceName::from(name.as_str()).folded())
            .collect()
    }

    pub fn links_to(&self, service: &str) -> bool {
        self.links
            .iter()
            .any(|link| link.eq_ignore_ascii_case(service))
    }

    /// Returns true if a listing of `kind` includes this entry. An empty `kind` lists every kind
    /// that the config API exposes.
    pub(crate) fn is_listed_in(&self, kind: &str) -> bool {
        if self.kind == kind {
            return true;
        }
        let exists_only_in_tribune = kind::OWN.contains(&self.kind.as_str());
        kind.is_empty() && !exists_only_in_tribune
    }

    /// True if the reader's token, which `filter` represents, may read this entry.
    pub(crate) fn is_shown(&self, filter: &RowFilter<'_>) -> bool {
        kind::need(&self.kind, &self.name, Access::Read).is_none_or(|need| filter.allows(need))
    }
}

/// The index of the last change to any configuration entry, and to any gateway entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct EntryIndexes {
    pub all: Index,
    pub gateways: Index,
}

/// A table of configuration entries: all of them, or the subset that a query returned. Clones share
/// the rows.
#[derive(Clone, Debug, Default)]
pub struct EntryTables {
    rows: Table<EntryKey, Arc<EntryRow>>,
    bytes: usize,
    pub indexes: EntryIndexes,
}

impl EntryTables {
    pub fn of(rows: &[Arc<EntryRow>]) -> EntryTables {
        let mut tables = EntryTables::default();
        for row in rows {
            tables.insert(row.clone());
        }
        tables
    }

    pub fn get(&self, kind: &str, name: &str) -> Option<&Arc<EntryRow>> {
        self.rows.get(&EntryKey::new(kind, name))
    }

    /// Returns the entries of one kind, ordered by name. An empty `kind` selects all entries.
    pub fn list(&self, kind: &str) -> Vec<&Arc<EntryRow>> {
        // Rows are sorted by kind and then by name, and the empty name sorts first.
        let rows = self
            .rows
            .starting_at(&EntryKey::new(kind, ""))
            .map(|(_, row)| row);
        rows.take_while(|row| kind.is_empty() || row.kind == kind)
            .collect()
    }

    pub fn count(&self) -> usize {
        self.rows.len()
    }

    /// Returns the sum of [`EntryRow::bytes`] over all entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn put(&mut self, row: EntryRow) {
        self.insert(Arc::new(row));
    }

    fn insert(&mut self, row: Arc<EntryRow>) {
        self.bytes += row.bytes();
        if let Some(old) = self.rows.insert(row.key(), row) {
            self.bytes -= old.bytes();
        }
    }

    pub fn remove(&mut self, key: &EntryKey) -> Option<Arc<EntryRow>> {
        let old = self.rows.remove(key)?;
        self.bytes -= old.bytes();
        Some(old)
    }
}
