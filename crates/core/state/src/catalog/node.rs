//! Registers and removes nodes. Two machines with the same name would overwrite each other's rows,
//! yet a replacement must be able to take the name of a dead machine. The node id tells the two
//! apart, and the health of the name's current holder decides who gets it.
//!
//! A name is reserved for the node id that registered it, as long as that node has a `serfHealth`
//! check that is not critical. Any other name is free. A registration without an id is not checked
//! against reservations.
//! Source: Consul 2.1 documentation of node identity.

use std::sync::Arc;

use super::built_in::SERF_HEALTH;
use super::raise_indexes::touch_instances_on;
use super::rows::{CheckStatus, NodeRow};
use super::write::{remove_check, remove_service};
use crate::event::Event;
use crate::ids::{CheckId, NodeName};
use crate::outcome::Refusal;
use crate::store::{Tables, Writer};
use crate::{coordinate, session};

/// Registers or updates a node. An identical registration changes nothing. The node's name keeps
/// the upper and lower case of the latest registration.
///
/// Source: Consul's behaviour, as recorded in transcripts/random/catalog1.
pub(crate) fn put_node(writer: &mut Writer<'_>, desired: &NodeRow) -> Result<(), Refusal> {
    let renamed_from = check_name_and_id(writer.tables, desired)?;
    if let Some(renamed) = &renamed_from {
        remove_node(writer, &renamed.node);
    }

    let catalog = &mut writer.tables.catalog;
    let mut row = desired.clone();
    let same_name = catalog.node(&desired.node).cloned();
    if let Some(stored) = &same_name {
        // Copy the stored indexes for now, so that `==` compares only the node's data.
        row.create_index = stored.create_index;
        row.modify_index = stored.modify_index;
        if row == **stored {
            return Ok(());
        }
        catalog.unload_node(&stored.node);
    }
    // The id identifies the node, so a renamed node keeps its creation index.
    let predecessor = renamed_from.or(same_name);
    row.create_index = predecessor.map_or(writer.index, |old| old.create_index);
    row.modify_index = writer.index;

    catalog.load_node(Arc::new(row));
    catalog.indexes.all.nodes = writer.index;
    catalog.indexes.set_node(&desired.node, writer.index);
    writer.events.push(Event::Node {
        node: desired.node.clone(),
        removed: false,
    });
    touch_instances_on(writer, &desired.node);
    Ok(())
}

/// Removes a node with its instances, checks and sessions.
pub(crate) fn remove_node(writer: &mut Writer<'_>, node: &NodeName) {
    let Some(row) = writer.tables.catalog.node(node).cloned() else {
        return;
    };

    let services: Vec<_> = writer.tables.catalog.services_on(node).cloned().collect();
    for service in services {
        remove_service(writer, node, &service.id);
    }
    let checks: Vec<_> = writer.tables.catalog.checks_on(node).cloned().collect();
    for check in checks {
        remove_check(writer, node, &check.id);
    }

    let catalog = &mut writer.tables.catalog;
    catalog.unload_node(node);
    writer.tables.pushes.forget_node(node);
    catalog.indexes.all.nodes = writer.index;
    catalog.indexes.remove_node(node, writer.index);
    writer.events.push(Event::Node {
        node: row.node.clone(),
        removed: true,
    });
    coordinate::remove_of_node(writer, node);
    session::end_for_node(writer, node);
}

/// Checks that a node may be registered with its name and id. If the id is already registered under
/// another name, the registration is a rename, and this returns the node's old row.
fn check_name_and_id(tables: &Tables, desired: &NodeRow) -> Result<Option<Arc<NodeRow>>, Refusal> {
    if desired.id.is_empty() {
        return Ok(None);
    }
    let with_same_id = tables.catalog.node_by_id(&desired.id);
    let renamed_from = with_same_id.filter(|row| row.node.folded() != desired.node.folded());
    let Some(name_holder) = tables.catalog.node(&desired.node) else {
        return Ok(renamed_from.cloned());
    };

    let is_same_node = name_holder.id.eq_ignore_ascii_case(&desired.id);
    // `name_holder` is the stored node with the requested name. If it has no id yet, the
    // registration simply gives it one. But if the requested id belongs to a different stored node,
    // the registration would rename that node and take the name from `name_holder`. That is refused
    // below while `name_holder` is alive.
    let is_first_id = name_holder.id.is_empty() && renamed_from.is_none();
    let takes_name_of_other_node = !is_same_node && !is_first_id;
    if takes_name_of_other_node && is_alive(tables, name_holder) {
        let id = match renamed_from {
            Some(_) => format!("{:?} ({})", desired.id, desired.address),
            None => format!("{:?}", desired.id),
        };
        return Err(Refusal::NodeConflict(format!(
            "failed inserting node: Error while renaming Node ID: {id}: \
             Node name {} is reserved by node {} with name {} ({})",
            desired.node, name_holder.id, name_holder.node, name_holder.address
        )));
    }
    Ok(renamed_from.cloned())
}

/// True if the node runs an agent that is alive.
fn is_alive(tables: &Tables, node: &NodeRow) -> bool {
    let check = tables
        .catalog
        .check(&node.node, &CheckId::from(SERF_HEALTH));
    check.is_some_and(|check| check.status != CheckStatus::Critical)
}
