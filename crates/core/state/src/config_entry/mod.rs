//! Stores the configuration entries of the mesh, which include its intentions. `mesh/rules`
//! knows what they mean, and checks them before they enter the log. See ADR 30.

pub(crate) mod gateways;
pub mod kind;
mod read;
mod rows;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::kind::{EntryKey, WILDCARD};
pub use self::read::EntryQuery;
pub(crate) use self::read::{answer, may_ask, topics};
pub use self::rows::{EntryIndexes, EntryRow, EntryTables};
use crate::store::{Tables, Writer};
use crate::{Event, Index, Outcome, ServiceName};

/// Changes that a server has checked. They apply only to the table that it has checked them with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryCommand {
    pub checked_at: Index,
    pub put: Vec<EntryRow>,
    pub delete: Vec<EntryKey>,
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &EntryCommand) -> Outcome {
    if writer.tables.connect.mesh.entries.indexes.all != command.checked_at {
        return Outcome::Flag(false);
    }
    let mut addressed = Vec::new();
    for row in &command.put {
        let old = writer.tables.connect.mesh.entries.get(&row.kind, &row.name);
        addressed.append(&mut old.map(|old| old.addressed()).unwrap_or_default());
        let create_index = old.map_or(writer.index, |old| old.create_index);
        let (modify_index, addresses) = (writer.index, Vec::new());
        load(writer.tables, EntryRow { create_index, modify_index, addresses, ..row.clone() });
        touch(writer, row.key());
    }
    for key in &command.delete {
        let entries = &mut Arc::make_mut(&mut writer.tables.connect.mesh).entries;
        let old = entries.get(&key.kind, &key.name);
        addressed.append(&mut old.map(|old| old.addressed()).unwrap_or_default());
        entries.remove(key);
        touch(writer, key.clone());
    }
    addressed.iter().for_each(|service| release_unused(writer.tables, service));
    Outcome::Flag(true)
}

/// Puts a row in place, and reserves the virtual addresses of its services.
pub(crate) fn load(tables: &mut Tables, mut row: EntryRow) {
    let services = row.addressed();
    row.addresses.resize(services.len(), 0);
    for (service, number) in services.iter().zip(&mut row.addresses) {
        *number = tables.catalog.virtuals.pin(service, *number);
    }
    Arc::make_mut(&mut tables.connect.mesh).entries.put(row);
}

fn release_unused(tables: &mut Tables, service: &ServiceName) {
    let (mesh, catalog) = (&tables.connect.mesh, &mut tables.catalog);
    if kind::WITH_ADDRESS.iter().any(|kind| mesh.entries.get(kind, service.as_str()).is_some())
        || mesh.entries.list(kind::TERMINATING).iter().any(|row| row.links_to(service.as_str()))
    {
        return;
    }
    catalog.virtuals.unpin(service);
    if catalog.endpoints(service).next().is_none() {
        catalog.virtuals.release(service);
    }
}

fn touch(writer: &mut Writer<'_>, key: EntryKey) {
    let indexes = &mut Arc::make_mut(&mut writer.tables.connect.mesh).entries.indexes;
    indexes.all = writer.index;
    if kind::GATEWAYS.contains(&&*key.kind) {
        indexes.gateways = writer.index;
    }
    writer.events.push(Event::ConfigEntry(Box::new(key)));
}
