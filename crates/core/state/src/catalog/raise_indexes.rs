//! Raises the indexes of the queries whose answers contain a changed instance, and emits the events
//! that wake those queries. This is called "touching" the instance.
//!
//! The catalog keeps an index for each service (`by_service`), for the mesh endpoints of each
//! service (`by_connect`), for each node, and for whole tables (`all`). When a service loses its
//! last instance or endpoint, its index is removed, and the shared index `extinct` rises instead.
//!
//! The functions here wake the queries for mesh endpoints. The event for the changed row itself,
//! such as `Event::Service`, `Event::Check` or `Event::Node`, is left to the caller.

use tribune_ordering::CollectOrdered;

use super::rows::ServiceRow;
use crate::event::Event;
use crate::ids::{NodeName, ServiceName};
use crate::level::LEVEL_TOUCH_ONCE_PER_ENTRY;
use crate::store::Writer;

/// Raises the indexes that blocking queries report, after a service instance was added, removed or
/// changed. Call it once the tables have been updated.
///
/// If a change renamed the service or changed the destination of a proxy, call it for both the old
/// and the new row, since they appear in different queries. The caller must emit `Event::Service`,
/// which wakes the service's queries.
pub(super) fn touch_instance(writer: &mut Writer<'_>, row: &ServiceRow) {
    let Writer {
        tables,
        index,
        events,
        ..
    } = writer;
    let catalog = &mut tables.catalog;
    let index = *index;

    let has_instances = catalog.first_instance(&row.service).is_some();
    if has_instances {
        catalog.indexes.set_service(&row.service, index);
    } else {
        catalog.indexes.by_service.remove(&row.service.folded());
        catalog.indexes.all.extinct = index;
    }

    // If the instance is a sidecar proxy for `web`, for example, it also appears in Connect queries
    // for `web`. Update the index of those queries too. The destination is already in lower case.
    if let Some(service) = row.connect_destination() {
        let has_endpoints = catalog.endpoints(&service).next().is_some();
        if has_endpoints {
            catalog.indexes.set_connect(&service, index);
        } else {
            catalog.indexes.by_connect.remove(&service);
            catalog.indexes.all.extinct = index;
        }
        events.push(Event::MeshTouched { service });
    }

    catalog.indexes.all.services = index;
    // An instance counts as part of its node, so its change also raises the index of the node
    // table, and that of the node itself.
    catalog.indexes.all.nodes = index;
    if catalog.node(&row.node).is_some() {
        catalog.indexes.set_node(&row.node, index);
    }
}

/// Raises the blocking-query index of the instance's service, after one of the instance's checks
/// has changed. This does not wake the queries for that service, so the caller must emit an
/// `Event::Check`.
///
/// For a proxy or a Connect-native instance, this also raises the index of the Connect queries that
/// return it, and wakes those queries.
pub(super) fn touch_checked(writer: &mut Writer<'_>, row: &ServiceRow) {
    let indexes = &mut writer.tables.catalog.indexes;
    indexes.set_service(&row.service, writer.index);
    if let Some(service) = row.connect_destination() {
        touch_mesh(writer, service);
    }
}

/// Raises the blocking-query index of every service with an instance on `node`. Call it after the
/// node or one of its node-level checks has changed.
pub(super) fn touch_instances_on(writer: &mut Writer<'_>, node: &NodeName) {
    // One Raft log entry can change the same node several times. The first call sets the index of
    // each of the node's services to that entry's index, so later calls can return early.
    //
    // Older versions of Tribune do not return early, and so emit the events below on every call.
    // All servers must apply an entry in exactly the same way, so return early only once the whole
    // cluster has upgraded.
    let is_first_touch = writer.touched_nodes.insert(node.folded());
    if !is_first_touch && writer.tables.system.level >= LEVEL_TOUCH_ONCE_PER_ENTRY {
        return;
    }

    let catalog = &mut writer.tables.catalog;
    let services = catalog
        .services_on(node)
        .map(|row| row.service.folded())
        .collect_set();
    let destinations = catalog
        .services_on(node)
        .filter_map(|row| row.connect_destination())
        .collect_set();
    for service in services {
        catalog.indexes.set_service(&service, writer.index);
        writer.events.push(Event::ServiceTouched { service });
    }
    for service in destinations {
        touch_mesh(writer, service);
    }
}

/// Raises the index of the queries for the mesh endpoints of `service`, and wakes them.
fn touch_mesh(writer: &mut Writer<'_>, service: ServiceName) {
    let indexes = &mut writer.tables.catalog.indexes;
    indexes.set_connect(&service, writer.index);
    writer.events.push(Event::MeshTouched { service });
}

#[cfg(test)]
mod tests {
    use super::super::node::put_node;
    use super::super::rows::{CheckRow, NodeRow};
    use super::super::write::{put_check, put_service};
    use super::*;
    use crate::ids::Index;
    use crate::level::{LEVEL_EXPIRY, Level};
    use crate::store::Tables;

    /// Writes three checks of a node with two instances in one entry, and counts the touches.
    fn count_touches(level: Level) -> usize {
        let node = NodeName::from("n1");
        let mut tables = Tables::default();
        tables.system.level = level;
        let mut writer = Writer::new(&mut tables, Index(1));
        put_node(
            &mut writer,
            &NodeRow {
                node: node.clone(),
                ..NodeRow::default()
            },
        )
        .unwrap();
        for name in ["web", "db"] {
            let row = ServiceRow {
                service: name.into(),
                ..ServiceRow::default()
            };
            put_service(&mut writer, &node, &row).unwrap();
        }

        let mut writer = Writer::new(&mut tables, Index(2));
        for id in ["disk", "load", "memory"] {
            let row = CheckRow {
                id: id.into(),
                ..CheckRow::default()
            };
            put_check(&mut writer, &node, &row).unwrap();
        }
        let is_touch = |event: &&Event| matches!(event, Event::ServiceTouched { .. });
        writer.events.iter().filter(is_touch).count()
    }

    #[test]
    fn many_checks_of_a_node_touch_each_instance_once() {
        assert_eq!(count_touches(LEVEL_TOUCH_ONCE_PER_ENTRY), 2);
    }

    #[test]
    fn the_events_of_an_earlier_level_stay_as_they_were() {
        assert_eq!(count_touches(LEVEL_EXPIRY), 6);
    }
}
