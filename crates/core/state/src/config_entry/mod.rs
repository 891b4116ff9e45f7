//! Stores the configuration entries of the mesh, which include its intentions. The
//! `core/mesh-rules` crate interprets the entries, and validates them before they enter the log.
//! See ADR 30.
//!
//! Some entries reserve a virtual IP address for the services that they name. The catalog counts
//! these reservations, which it calls pins. An address is freed once its service has no pins and no
//! instances in the mesh.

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

/// The kind that selects every entry when entries are listed.
const ALL_KINDS: &str = "";
/// Stands for a virtual address that has not been assigned yet.
const NO_ADDRESS: u32 = 0;

/// Changes to configuration entries that a server has validated. They are applied only if no entry
/// has changed since the validation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct EntryCommand {
    /// The index that the table of entries had when the server validated the changes.
    pub checked_at: Index,
    pub put: Vec<EntryRow>,
    pub delete: Vec<EntryKey>,
}

/// Writes and deletes the entries of a command. The outcome is false, and nothing changes, if any
/// entry has changed since the command was validated.
pub(crate) fn apply(writer: &mut Writer<'_>, command: &EntryCommand) -> Outcome {
    if writer.tables.connect.mesh.entries.indexes.all != command.checked_at {
        return Outcome::Flag(false);
    }

    // The services whose virtual addresses were reserved by a replaced or deleted entry.
    let mut previous_services = Vec::new();
    for row in &command.put {
        let old = writer.tables.connect.mesh.entries.get(&row.kind, &row.name);
        let create_index = old.map_or(writer.index, |old| old.create_index);
        previous_services.append(&mut remove(writer.tables, &row.key()));
        let new_row = EntryRow {
            create_index,
            modify_index: writer.index,
            addresses: Vec::new(),
            ..row.clone()
        };
        insert(writer.tables, new_row);
        touch(writer, row.key());
    }
    for key in &command.delete {
        previous_services.append(&mut remove(writer.tables, key));
        touch(writer, key.clone());
    }

    // Release the virtual IP addresses that the replaced or deleted entries had reserved. This
    // comes last, so that a service keeps its address if a new entry names it again.
    for service in &previous_services {
        release_unused(writer.tables, service);
    }
    Outcome::Flag(true)
}

/// Inserts a row from a snapshot or a backup, replacing any row with the same key.
pub(crate) fn load(tables: &mut Tables, row: EntryRow) {
    for service in remove(tables, &row.key()) {
        // The replaced entry had reserved a virtual IP address for `service`. Drop that
        // reservation, but do not free the address. The new entry, which is inserted below, can
        // then reserve the same address.
        tables.catalog.virtuals.unpin(&service);
    }
    insert(tables, row);
}

/// Rebuilds, for each service, the count of the configuration entries that reserve its virtual IP
/// address.
///
/// This runs once, when the cluster upgrades its log format to [`LEVEL_ADDRESSES`], which relies on
/// those counts. Older formats leave them wrong: they do not decrement a count when an entry is
/// removed, and they sometimes drop a reservation that is still needed.
pub(crate) fn reserve_addresses_again(writer: &mut Writer<'_>) {
    let entries = writer.tables.connect.mesh.entries.clone();
    for service in entries
        .list(ALL_KINDS)
        .into_iter()
        .flat_map(|row| row.addressed())
    {
        writer.tables.catalog.virtuals.clear_pins(&service);
    }
    for row in entries.list(ALL_KINDS) {
        insert(writer.tables, EntryRow::clone(row));
        // Older versions of Tribune could wrongly free the virtual IP address of a service with a
        // non-ASCII name, on some servers only. On those servers, `insert` may just have stored a
        // new address in this entry. Marking an entry as changed advances the table's index, which
        // must stay the same on all servers. So every server marks each entry that has a non-ASCII
        // name, whether or not its own copy has changed.
        let is_ascii = row.name.is_ascii() && row.links.iter().all(|link| link.is_ascii());
        if !is_ascii {
            touch(writer, row.key());
        }
    }
}

/// Stores a configuration entry, and reserves the virtual addresses of its services.
fn insert(tables: &mut Tables, mut row: EntryRow) {
    let services = row.addressed();
    row.addresses.resize(services.len(), NO_ADDRESS);
    for (service, address) in services.iter().zip(&mut row.addresses) {
        // If the configuration entry already records a virtual IP address for this service, as it
        // does when loaded from a snapshot, ask for that address again. If another service has
        // taken it, `pin` returns a different one.
        let preferred = *address;
        *address = tables.catalog.virtuals.pin(service, preferred);
    }
    Arc::make_mut(&mut tables.connect.mesh).entries.put(row);
}

/// Removes a configuration entry, and returns the services for which it reserved virtual addresses.
/// The caller must release those reservations.
fn remove(tables: &mut Tables, key: &EntryKey) -> Vec<ServiceName> {
    let old = Arc::make_mut(&mut tables.connect.mesh).entries.remove(key);
    old.map(|old| old.addressed()).unwrap_or_default()
}

/// Drops a removed entry's reservation of a service's virtual address, and frees the address if no
/// other entry and no mesh endpoint needs it.
fn release_unused(tables: &mut Tables, service: &ServiceName) {
    let entries = &tables.connect.mesh.entries;
    let catalog = &mut tables.catalog;
    let are_pin_counts_accurate = tables.system.level >= LEVEL_ADDRESSES;
    if are_pin_counts_accurate {
        catalog.virtuals.unpin(service);
    } else {
        // Older log formats do not keep an accurate count of the configuration entries that reserve
        // this service's virtual IP address. So search the entries themselves, and reset the count
        // if none of them reserves the address.
        if is_address_reserved(entries, service) {
            return;
        }
        catalog.virtuals.clear_pins(service);
    }
    let has_mesh_endpoints = catalog.endpoints(service).next().is_some();
    if !has_mesh_endpoints {
        // Free the service's virtual IP address. This call does nothing if another configuration
        // entry still reserves the address.
        catalog.virtuals.release(service);
    }
}

/// Returns true if a configuration entry reserves the virtual IP address of a service.
///
/// This function is used only for log entries from before the cluster upgraded to
/// [`LEVEL_ADDRESSES`]. It misses names with non-ASCII capital letters. Do not fix that, because
/// those log entries must give the same result as they did in older versions of Tribune.
fn is_address_reserved(entries: &EntryTables, service: &ServiceName) -> bool {
    let name = service.as_str();
    let has_own_entry = kind::WITH_ADDRESS
        .iter()
        .any(|kind| entries.get(kind, name).is_some());
    if has_own_entry {
        return true;
    }
    let gateways = entries.list(kind::TERMINATING);
    gateways.iter().any(|gateway| gateway.links_to(name))
}

/// Marks a configuration entry as changed: advances the table's indexes and emits an event.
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
