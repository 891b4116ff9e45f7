//! Registration and deregistration. Clients register the same data again and again, and that must
//! not wake blocking queries. Each row is therefore compared with the stored one, and only a
//! difference raises indexes. Removing a row also removes its checks and ends their sessions.
//!
//! `load_*` and `unload_*` only insert a row into the tables or remove it. `touch_*` then raises
//! the indexes of the queries that show the row, so that they wake up.
//!
//! Source: transcripts catalog/*; Consul 2.1 documentation, "Catalog HTTP API", "Anti-entropy".

use serde::{Deserialize, Deserializer, Serialize};
use tribune_positional::DeserializePositional;

use super::node::{put_node, remove_node};
use super::raise_indexes::{touch_checked, touch_instance, touch_instances_on};
use super::rows::{CheckRow, CheckStatus, NodeRow, ServiceRow};
use super::status_changes::StatusChanges;
use super::virtual_address;
use crate::event::Event;
use crate::ids::{CheckId, NodeName, ServiceId, ServiceName};
use crate::outcome::{Outcome, Refusal};
use crate::session;
use crate::store::Writer;

/// Registers a node, optionally with a service and checks. The indexes in the rows are ignored.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub struct Register {
    pub node: NodeRow,
    /// True to leave an existing node's own fields as they are.
    pub skip_node_update: bool,
    /// An instance to register on the node. The node name in its row is ignored.
    pub service: Option<ServiceRow>,
    /// Checks to register, for the node or for instances on it.
    pub checks: Vec<CheckRow>,
}

/// Removes an instance, a check or a whole node. `service_id` takes precedence over `check_id`, and
/// if neither is set, the node is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct Deregister {
    pub node: NodeName,
    /// The instance to remove, together with its checks.
    pub service_id: Option<ServiceId>,
    /// The check to remove.
    pub check_id: Option<CheckId>,
}

/// One write of the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CatalogCommand {
    Register(Box<Register>),
    /// Removes an instance, a check or a node. It is not an error if the row does not exist.
    Deregister(Deregister),
    /// Several commands in one log entry, as an agent sends its changes. They are applied in order,
    /// and each succeeds or fails on its own. Batches cannot be nested.
    Batch(#[serde(deserialize_with = "decode_batch")] Vec<CatalogCommand>),
}

/// A command in a batch, as it is decoded. Unlike `CatalogCommand`, this type is not recursive, so
/// deeply nested input cannot overflow the stack.
#[derive(DeserializePositional)]
enum BatchItem {
    Register(Box<Register>),
    Deregister(Deregister),
}

/// What has happened to the row that an event reports.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RowChange {
    Written,
    Removed,
}

/// The outcome of a command that has succeeded.
const SUCCESS: Outcome = Outcome::Flag(true);

fn decode_batch<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<CatalogCommand>, D::Error> {
    let items = Vec::<BatchItem>::deserialize(from)?.into_iter();
    let commands = items.map(|item| match item {
        BatchItem::Register(register) => CatalogCommand::Register(register),
        BatchItem::Deregister(deregister) => CatalogCommand::Deregister(deregister),
    });
    Ok(commands.collect())
}

pub(crate) fn apply(writer: &mut Writer<'_>, command: &CatalogCommand) -> Outcome {
    match command {
        CatalogCommand::Register(register) => match register_atomically(writer, register) {
            Ok(()) => SUCCESS,
            Err(refusal) => Outcome::Refused(refusal),
        },
        CatalogCommand::Deregister(deregister) => {
            apply_deregister(writer, deregister);
            SUCCESS
        }
        CatalogCommand::Batch(commands) => {
            let mut first_refusal = None;
            for command in commands {
                let outcome = apply(writer, command);
                if first_refusal.is_none() && matches!(outcome, Outcome::Refused(_)) {
                    first_refusal = Some(outcome);
                }
            }
            first_refusal.unwrap_or(SUCCESS)
        }
    }
}

/// Applies a registration so that it changes no row if it is refused.
fn register_atomically(writer: &mut Writer<'_>, register: &Register) -> Result<(), Refusal> {
    // Only a check without an id is refused after other rows have been written, and so needs a
    // rollback. A check for an unknown instance and a conflict of node names are refused before the
    // first write. The node cannot be missing, because it is written before its instance and
    // checks.
    let lacks_check_id = register
        .checks
        .iter()
        .any(|check| check_id_of(check).is_empty());
    if lacks_check_id {
        writer.all_or_nothing(|writer| apply_register(writer, register))
    } else {
        apply_register(writer, register)
    }
}

fn apply_register(writer: &mut Writer<'_>, register: &Register) -> Result<(), Refusal> {
    let catalog = &writer.tables.catalog;
    let has_service = |id: &ServiceId| catalog.service(&register.node.node, id).is_some();
    refuse_strange_checks(has_service, register)?;

    let node = &register.node.node;
    if !register.skip_node_update || writer.tables.catalog.node(node).is_none() {
        put_node(writer, &register.node)?;
    }
    if let Some(service) = &register.service {
        put_service(writer, node, service)?;
    }
    for check in &register.checks {
        put_check(writer, node, check)?;
    }
    Ok(())
}

/// Refuses a registration that contains a check for another node, or for an instance that is
/// neither on the node nor in the registration. This rule is applied before all others.
/// `has_service` tells whether the node already has an instance with a given id.
///
/// # Errors
/// Returns a refusal that names the first such check.
/// Source: Consul's behaviour, as recorded in transcripts/random/catalog4, random/catalog7.
pub fn refuse_strange_checks(
    has_service: impl Fn(&ServiceId) -> bool,
    register: &Register,
) -> Result<(), Refusal> {
    let node = &register.node.node;
    let registered_id = register.service.as_ref().map(service_id_of);
    for check in &register.checks {
        if !check.node.is_empty() && check.node.folded() != node.folded() {
            return Err(Refusal::OtherNode {
                other: check.node.to_string(),
                check: check_id_of(check).to_string(),
                node: node.to_string(),
            });
        }
        let service = &check.service_id;
        let is_known =
            service.is_empty() || registered_id.as_ref() == Some(service) || has_service(service);
        if !is_known {
            return Err(Refusal::UnknownService {
                service: service.to_string(),
                check: check_id_of(check).to_string(),
            });
        }
    }
    Ok(())
}

fn apply_deregister(writer: &mut Writer<'_>, deregister: &Deregister) {
    let node = &deregister.node;
    let check = deregister.check_id.as_ref().filter(|id| !id.is_empty());
    let service = deregister.service_id.as_ref().filter(|id| !id.is_empty());
    match (check, service) {
        (_, Some(service)) => remove_service(writer, node, service),
        (Some(check), None) => remove_check(writer, node, check),
        (None, None) => remove_node(writer, node),
    }
}

/// Registers or updates an instance. An identical registration changes nothing. An instance without
/// an id uses its service name as its id.
pub(crate) fn put_service(
    writer: &mut Writer<'_>,
    node: &NodeName,
    desired: &ServiceRow,
) -> Result<(), Refusal> {
    let catalog = &mut writer.tables.catalog;
    if catalog.node(node).is_none() {
        return Err(Refusal::MissingNode);
    }

    let mut row = desired.clone();
    row.id = service_id_of(desired);
    row.node = node.clone();
    virtual_address::put_on(catalog, &mut row);
    row.create_index = writer.index;
    let old = catalog.service(node, &row.id).cloned();
    if let Some(old) = &old {
        // Copy the fields that clients do not set, so that the comparison ignores them.
        row.uuid = old.uuid;
        row.create_index = old.create_index;
        row.modify_index = old.modify_index;
        if row == **old {
            return Ok(());
        }
        catalog.unload_service(node, &row.id);
    }
    row.modify_index = writer.index;

    let row = catalog.load_service(row);
    touch_instance(writer, &row);
    if let Some(old) = old {
        let is_renamed = old.service != row.service;
        if is_renamed || old.connect_destination() != row.connect_destination() {
            touch_instance(writer, &old);
        }
        if is_renamed {
            writer
                .events
                .push(service_event(&row, &old.service, RowChange::Removed));
            touch_checks_of(writer, &row);
        }
    }
    writer
        .events
        .push(service_event(&row, &row.service, RowChange::Written));
    Ok(())
}

fn service_event(row: &ServiceRow, service: &ServiceName, change: RowChange) -> Event {
    Event::Service {
        node: row.node.clone(),
        id: row.id.clone(),
        service: service.clone(),
        removed: change == RowChange::Removed,
    }
}

/// Wakes the queries for an instance's checks after the instance was registered under a different
/// service name. The checks then appear in the answers for the new service.
///
/// The check rows themselves are not rewritten. As in Consul, their own fields still show the
/// service name and the tags from when the checks were registered.
///
/// Source: Consul's behaviour, as recorded in transcripts/random/agent2.
fn touch_checks_of(writer: &mut Writer<'_>, row: &ServiceRow) {
    let Writer {
        tables,
        index,
        events,
        ..
    } = writer;
    let events_before = events.len();
    let checks = tables.catalog.checks_of(&row.node, &row.id);
    events.extend(checks.map(|check| check_event(check, Some(row), RowChange::Written)));
    let has_checks = events.len() > events_before;
    if has_checks {
        tables.catalog.indexes.all.checks = *index;
    }
}

/// Registers or updates a check. An identical registration changes nothing. A check without an id
/// uses its name as its id, and one without a status is critical. The node name is stored as sent.
pub(crate) fn put_check(
    writer: &mut Writer<'_>,
    node: &NodeName,
    desired: &CheckRow,
) -> Result<(), Refusal> {
    let catalog = &mut writer.tables.catalog;
    if catalog.node(node).is_none() {
        return Err(Refusal::MissingNode);
    }

    let mut row = desired.clone();
    row.id = check_id_of(desired);
    if row.id.is_empty() {
        return Err(Refusal::MissingCheckId(node.to_string()));
    }
    if row.node.is_empty() {
        row.node = node.clone();
    }
    if row.status.as_str().is_empty() {
        row.status = CheckStatus::Critical;
    }
    // The check of an instance gets a copy of its service name and tags. A node check has neither.
    let instance = if row.service_id.is_empty() {
        row.service_name = ServiceName::default();
        row.service_tags = None;
        None
    } else {
        let found = catalog
            .service(node, &row.service_id)
            .ok_or(Refusal::MissingService)?;
        row.service_name = found.service.clone();
        row.service_tags = found.tags.clone();
        Some(found.clone())
    };

    row.create_index = writer.index;
    row.modify_index = writer.index;
    let old = catalog.check(node, &row.id).cloned();
    row.changes = StatusChanges::after(old.as_deref(), &row.status, writer.tables.system.stamp_ms);
    if let Some(old) = old {
        // Copy the indexes, so that the comparison ignores them.
        row.create_index = old.create_index;
        row.modify_index = old.modify_index;
        if row == *old {
            return Ok(());
        }
        row.modify_index = writer.index;
        // A check that moves to another instance must be removed first, or it would stay listed
        // under the old instance too. Removing it also wakes the blocking queries for the old
        // instance.
        if old.service_id != row.service_id {
            remove_check(writer, node, &old.id);
        }
    }

    let row = writer.tables.catalog.load_check(row);
    touch_check(writer, &row, instance.as_deref(), RowChange::Written);
    if row.status == CheckStatus::Critical {
        session::end_for_check(writer, node, &row.id);
    }
    Ok(())
}

/// Removes an instance with its checks.
pub(crate) fn remove_service(writer: &mut Writer<'_>, node: &NodeName, id: &ServiceId) {
    let catalog = &writer.tables.catalog;
    let Some(row) = catalog.service(node, id).cloned() else {
        return;
    };
    let checks: Vec<_> = catalog.checks_of(node, id).cloned().collect();
    for check in checks {
        remove_check(writer, node, &check.id);
    }
    writer.tables.catalog.unload_service(node, id);
    touch_instance(writer, &row);
    writer
        .events
        .push(service_event(&row, &row.service, RowChange::Removed));
}

/// Removes a check and ends the sessions that depend on it.
pub(crate) fn remove_check(writer: &mut Writer<'_>, node: &NodeName, id: &CheckId) {
    let Some(row) = writer.tables.catalog.unload_check(node, id) else {
        return;
    };
    let instance = writer
        .tables
        .catalog
        .service(node, &row.service_id)
        .cloned();
    touch_check(writer, &row, instance.as_deref(), RowChange::Removed);
    session::end_for_check(writer, node, id);
}

/// Raises the index of every query that shows this check, and emits the events that wake them.
fn touch_check(
    writer: &mut Writer<'_>,
    row: &CheckRow,
    instance: Option<&ServiceRow>,
    change: RowChange,
) {
    writer.tables.catalog.indexes.all.checks = writer.index;
    writer.events.push(check_event(row, instance, change));
    match instance {
        // Wake the queries for the check's service. The list of services and a node's services show
        // no checks, so their indexes stay as they are.
        Some(instance) => touch_checked(writer, instance),
        None => touch_instances_on(writer, &row.node),
    }
}

fn check_event(row: &CheckRow, instance: Option<&ServiceRow>, change: RowChange) -> Event {
    let service = instance.map(|instance| instance.service.clone());
    Event::Check {
        node: row.node.clone(),
        id: row.id.clone(),
        service,
        removed: change == RowChange::Removed,
    }
}

/// Returns the id of an instance, which defaults to its service name.
pub(crate) fn service_id_of(service: &ServiceRow) -> ServiceId {
    if service.id.is_empty() {
        service.service.as_str().into()
    } else {
        service.id.clone()
    }
}

/// Returns the id of a check, which defaults to its name.
pub(crate) fn check_id_of(check: &CheckRow) -> CheckId {
    if check.id.is_empty() {
        check.name.as_str().into()
    } else {
        check.id.clone()
    }
}
