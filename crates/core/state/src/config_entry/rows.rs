//! The rows of configuration entries. Their names are case-insensitive, like service names.

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

use super::{EntryKey, WILDCARD, kind};
use crate::acl::{Access, RowFilter};
use crate::table::Table;
use crate::{Index, Secret, ServiceName};

/// The memory of a name in `links`, beyond its characters.
const LINK_BYTES: usize = 48;
/// The same for a service of a terminating gateway, which also gets a virtual address.
const ADDRESSED_LINK_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct EntryRow {
    pub kind: String,
    pub name: String,
    /// All fields as JSON, so that a new one needs no new data format. Some kinds contain keys.
    pub json: Secret<String>,
    /// The services that it names, sorted.
    pub links: Vec<String>,
    /// The numbers of the virtual addresses of its services, once it is in the table.
    pub addresses: Vec<u32>,
    pub create_index: Index,
    pub modify_index: Index,
}

impl EntryRow {
    pub fn key(&self) -> EntryKey {
        EntryKey::new(&self.kind, &self.name)
    }

    /// About as much memory as its fields take.
    pub fn bytes(&self) -> usize {
        let each = if self.kind == kind::TERMINATING {
            ADDRESSED_LINK_BYTES
        } else {
            LINK_BYTES
        };
        self.json.expose().len()
            + self
                .links
                .iter()
                .map(|link| link.len() + each)
                .sum::<usize>()
    }

    /// The services that get a virtual address from it.
    pub(super) fn addressed(&self) -> Vec<ServiceName> {
        let names = match self.kind.as_str() {
            kind::TERMINATING => &self.links[..],
            other if kind::WITH_ADDRESS.contains(&other) => std::slice::from_ref(&self.name),
            _ => &[],
        };
        names
            .iter()
            .filter(|it| *it != WILDCARD)
            .map(|it| ServiceName::from(&**it).folded())
            .collect()
    }

    pub fn links_to(&self, service: &str) -> bool {
        self.links
            .iter()
            .any(|link| link.eq_ignore_ascii_case(service))
    }

    /// True if a list of this kind has it. The empty kind lists all that the API knows.
    pub(crate) fn is_listed_in(&self, kind: &str) -> bool {
        self.kind == kind || kind.is_empty() && !kind::OWN.contains(&&*self.kind)
    }

    pub(crate) fn is_shown(&self, filter: &RowFilter<'_>) -> bool {
        kind::need(&self.kind, &self.name, Access::Read).is_none_or(|need| filter.allows(need))
    }
}

/// The newest change of any entry, and of the entry of a gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct EntryIndexes {
    pub all: Index,
    pub gateways: Index,
}

/// All entries, or the subset that a query returned. Clones share the rows.
#[derive(Clone, Debug, Default)]
pub struct EntryTables {
    rows: Table<EntryKey, Arc<EntryRow>>,
    bytes: usize,
    pub indexes: EntryIndexes,
}

impl EntryTables {
    pub fn of(rows: &[Arc<EntryRow>]) -> EntryTables {
        let mut tables = EntryTables::default();
        rows.iter().for_each(|row| tables.insert(row.clone()));
        tables
    }

    pub fn get(&self, kind: &str, name: &str) -> Option<&Arc<EntryRow>> {
        self.rows.get(&EntryKey::new(kind, name))
    }

    /// The entries of a kind, by name. The empty kind stands for all.
    pub fn list(&self, kind: &str) -> Vec<&Arc<EntryRow>> {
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

    /// The sum of [`EntryRow::bytes`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn put(&mut self, row: EntryRow) {
        self.insert(Arc::new(row));
    }

    fn insert(&mut self, row: Arc<EntryRow>) {
        self.bytes += row.bytes();
        self.bytes -= self
            .rows
            .insert(row.key(), row)
            .map_or(0, |old| old.bytes());
    }

    pub fn remove(&mut self, key: &EntryKey) -> Option<Arc<EntryRow>> {
        self.rows
            .remove(key)
            .inspect(|old| self.bytes -= old.bytes())
    }
}
