//! Stores the configuration entries of the mesh, which include its intentions. The crate `mesh`
//! knows what they mean, and checks them before they enter the log. See ADR 30.

pub(crate) mod gateways;
pub mod kind;
mod read;
mod rows;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::read::EntryQuery;
pub(crate) use self::read::{answer, may_ask};
pub use self::rows::{EntryIndexes, EntryKey, EntryRow, EntryTables};
use crate::store::{Tables, Writer};
use crate::{Event, Index, Outcome, ServiceName};

/// Stands for every service.
pub const WILDCARD: &str = "*";

/// Changes that a server has checked. They apply only to the table that it has checked them with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryCommand {
    pub checked_at: Index,
    pub put: Vec<EntryRow>,
    pub delete: Vec<EntryKey>,
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &EntryCommand) -> Outcome {
    if writer.tables.mesh.entries.indexes.all != command.checked_at {
        return Outcome::Flag(false);
    }
    for row in &command.put {
        let old = writer.tables.mesh.entries.get(&row.kind, &row.name);
        let create_index = old.map_or(writer.index, |old| old.create_index);
        let modify_index = writer.index;
        load(writer.tables, EntryRow { create_index, modify_index, address: 0, ..row.clone() });
        touch(writer, row.key());
    }
    for key in &command.delete {
        let Tables { mesh, catalog, .. } = &mut *writer.tables;
        let entries = &mut Arc::make_mut(mesh).entries;
        entries.remove(key);
        if kind::WITH_ADDRESS.iter().all(|kind| entries.get(kind, &key.name).is_none()) {
            let service = ServiceName::from(&*key.name).folded();
            catalog.virtuals.unpin(&service);
            if catalog.endpoints(&service).next().is_none() {
                catalog.virtuals.release(&service);
            }
        }
        touch(writer, key.clone());
    }
    Outcome::Flag(true)
}

/// Puts a row in place, and reserves the virtual address of its service.
pub(crate) fn load(tables: &mut Tables, mut row: EntryRow) {
    if kind::WITH_ADDRESS.contains(&&*row.kind) && row.name != WILDCARD {
        let service = ServiceName::from(&*row.name).folded();
        row.address = tables.catalog.virtuals.pin(&service, row.address);
    }
    Arc::make_mut(&mut tables.mesh).entries.put(row);
}

fn touch(writer: &mut Writer<'_>, key: EntryKey) {
    let indexes = &mut Arc::make_mut(&mut writer.tables.mesh).entries.indexes;
    indexes.all = writer.index;
    if kind::GATEWAYS.contains(&&*key.kind) {
        indexes.gateways = writer.index;
    }
    writer.events.push(Event::ConfigEntry(Box::new(key)));
}
