//! Stores the configuration entries of the mesh, which include its intentions. `mesh/rules`
//! knows what they mean, and checks them before they enter the log. See ADR 30.

pub(crate) mod gateways;
pub mod kind;
mod read;
mod rows;

use std::sync::Arc;

use serde::Serialize;
use tribune_positional::DeserializePositional;

pub use self::kind::{EntryKey, WILDCARD};
pub use self::read::{EntryQuery, TOPICS_MAX};
pub(crate) use self::read::{answer, may_ask, topics};
pub use self::rows::{EntryIndexes, EntryRow, EntryTables};
use crate::level::LEVEL_ADDRESSES;
use crate::store::{Tables, Writer};
use crate::{Event, Index, Outcome, ServiceName};

/// Changes that a server has checked. They apply only to the table that it has checked them with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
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
        let create_index = old.map_or(writer.index, |old| old.create_index);
        let modify_index = writer.index;
        let addresses = Vec::new();
        addressed.append(&mut remove(writer.tables, &row.key()));
        insert(
            writer.tables,
            EntryRow {
                create_index,
                modify_index,
                addresses,
                ..row.clone()
            },
        );
        touch(writer, row.key());
    }
    for key in &command.delete {
        addressed.append(&mut remove(writer.tables, key));
        touch(writer, key.clone());
    }
    addressed
        .iter()
        .for_each(|service| release_unused(writer.tables, service));
    Outcome::Flag(true)
}

/// Puts a row of a snapshot or a backup in place.
pub(crate) fn load(tables: &mut Tables, row: EntryRow) {
    for service in remove(tables, &row.key()) {
        tables.catalog.virtuals.unpin(&service);
    }
    insert(tables, row);
}

/// Below [`LEVEL_ADDRESSES`], reservations are not counted down, and some are lost.
pub(crate) fn reserve_addresses_again(writer: &mut Writer<'_>) {
    let entries = writer.tables.connect.mesh.entries.clone();
    for service in entries.list("").into_iter().flat_map(|row| row.addressed()) {
        writer.tables.catalog.virtuals.clear_pins(&service);
    }
    for row in entries.list("") {
        insert(writer.tables, EntryRow::clone(row));
        // Not only where an address was lost: that depends on when a server has restarted.
        if !row
            .links
            .iter()
            .chain([&row.name])
            .all(|name| name.is_ascii())
        {
            touch(writer, row.key());
        }
    }
}

/// Reserves the virtual addresses of the row's services too.
fn insert(tables: &mut Tables, mut row: EntryRow) {
    let services = row.addressed();
    row.addresses.resize(services.len(), 0);
    for (service, number) in services.iter().zip(&mut row.addresses) {
        *number = tables.catalog.virtuals.pin(service, *number);
    }
    Arc::make_mut(&mut tables.connect.mesh).entries.put(row);
}

/// Returns the row's services. Their addresses are still reserved.
fn remove(tables: &mut Tables, key: &EntryKey) -> Vec<ServiceName> {
    let old = Arc::make_mut(&mut tables.connect.mesh).entries.remove(key);
    old.map(|old| old.addressed()).unwrap_or_default()
}

fn release_unused(tables: &mut Tables, service: &ServiceName) {
    let entries = &tables.connect.mesh.entries;
    let catalog = &mut tables.catalog;
    if tables.system.level >= LEVEL_ADDRESSES {
        catalog.virtuals.unpin(service);
    } else {
        // This overlooks names with capitals beyond ASCII, as the servers of earlier levels do.
        if kind::WITH_ADDRESS
            .iter()
            .any(|kind| entries.get(kind, service.as_str()).is_some())
            || entries
                .list(kind::TERMINATING)
                .iter()
                .any(|row| row.links_to(service.as_str()))
        {
            return;
        }
        catalog.virtuals.clear_pins(service);
    }
    if catalog.endpoints(service).next().is_none() {
        catalog.virtuals.release(service);
    }
}

fn touch(writer: &mut Writer<'_>, key: EntryKey) {
    let indexes = &mut Arc::make_mut(&mut writer.tables.connect.mesh)
        .entries
        .indexes;
    indexes.all = writer.index;
    if kind::GATEWAYS.contains(&&*key.kind) {
        indexes.gateways = writer.index;
    }
    writer.events.push(Event::ConfigEntry(Box::new(key)));
}
