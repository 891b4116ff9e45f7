//! Registers and removes nodes. Two machines with one name would overwrite each other's rows, yet a
//! replacement must be able to take the name of a dead one. The node id tells them apart, and the
//! health of the holder decides.
//!
//! A name is reserved for the node id with which it was registered while that node's health check
//! is not critical; any other name is free. Source: Consul 2.1 documentation of node identity.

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

/// Registers a node, or changes it; an identical registration changes nothing. Its name is spelled
/// as sent last.
///
/// Source: recording random/catalog1.
pub(crate) fn put_node(writer: &mut Writer<'_>, desired: &NodeRow) -> Result<(), Refusal> {
    let renamed = claim(writer.tables, desired)?;
    if let Some(before) = &renamed {
        remove_node(writer, &before.node);
    }
    let catalog = &mut writer.tables.catalog;
    let mut row = desired.clone();
    row.create_index = writer.index;
    row.modify_index = writer.index;
    if let Some(old) = catalog.node(&desired.node).cloned() {
        row.create_index = old.create_index;
        row.modify_index = old.modify_index;
        if row == *old {
            return Ok(());
        }
        row.modify_index = writer.index;
        catalog.unload_node(&old.node);
    }
    // The id identifies the node, so a renamed node keeps its creation index.
    if let Some(before) = renamed {
        row.create_index = before.create_index;
    }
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
    for service in writer
        .tables
        .catalog
        .services_on(node)
        .cloned()
        .collect::<Vec<_>>()
    {
        remove_service(writer, node, &service.id);
    }
    for check in writer
        .tables
        .catalog
        .checks_on(node)
        .cloned()
        .collect::<Vec<_>>()
    {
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

/// Checks that a node may have its name and id; returns the node that had the id before, if it had
/// another name.
fn claim(tables: &Tables, desired: &NodeRow) -> Result<Option<Arc<NodeRow>>, Refusal> {
    if desired.id.is_empty() {
        return Ok(None);
    }
    let before = tables.catalog.node_by_id(&desired.id);
    let renamed = before.filter(|before| before.node.folded() != desired.node.folded());
    if let Some(holder) = tables.catalog.node(&desired.node)
        && !holder.id.eq_ignore_ascii_case(&desired.id)
        && !(holder.id.is_empty() && renamed.is_none())
        && is_alive(tables, holder)
    {
        let id = match renamed {
            Some(_) => format!("{:?} ({})", desired.id, desired.address),
            None => format!("{:?}", desired.id),
        };
        return Err(Refusal::NodeConflict(format!(
            "failed inserting node: Error while renaming Node ID: {id}: \
             Node name {} is reserved by node {} with name {} ({})",
            desired.node, holder.id, holder.node, holder.address
        )));
    }
    Ok(renamed.cloned())
}

/// True if the node runs an agent that is alive.
fn is_alive(tables: &Tables, node: &NodeRow) -> bool {
    let check = tables
        .catalog
        .check(&node.node, &CheckId::from(SERF_HEALTH));
    check.is_some_and(|check| check.status != CheckStatus::Critical)
}
