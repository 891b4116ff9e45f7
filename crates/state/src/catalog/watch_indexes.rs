//! The index of each query of the catalog. Clients wait for an index to rise, and with a single one
//! every write would wake them all. So each service and node has its own. A removed one loses it,
//! and uses the index of the latest removal instead.
//!
//! Invariant: an index never decreases, even if its row is removed and registered again, and it
//! moves whenever the answer changes. Source: Consul 2.1 documentation, "Blocking queries";
//! transcripts catalog/basic, health/*.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::rows::ServiceRow;
use crate::codec::Record;
use crate::event::Event;
use crate::ids::{Index, NodeName, ServiceName};
use crate::store::Writer;
use crate::table::Table;
use crate::watch::Topic;

/// The indexes of the catalog's tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableIndexes {
    /// The node table; a service's registration moves it too.
    pub nodes: Index,
    /// The service table.
    pub services: Index,
    /// The check table.
    pub checks: Index,
    /// When a service last lost its last instance or its last mesh endpoint.
    pub extinct: Index,
    /// When a node was last removed.
    pub node_extinct: Index,
}

/// The indexes of the catalog's tables, and of single nodes and services.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchIndexes {
    pub all: TableIndexes,
    /// Each service with instances: they, their checks and their nodes move it.
    by_service: Table<ServiceName, Index>,
    /// Each service with mesh endpoints.
    by_connect: Table<ServiceName, Index>,
    /// Each node with its services.
    by_node: Table<NodeName, Index>,
}

impl WatchIndexes {
    /// The index of a service; without instances, one that a new registration will exceed.
    pub fn of_service(&self, service: &ServiceName) -> Index {
        self.by_service.get(&service.folded()).copied().unwrap_or_else(|| self.absent())
    }

    /// The same for its checks, if the query has only those on some nodes.
    pub fn of_service_checks(&self, service: &ServiceName) -> Index {
        let all = || self.all.nodes.max(self.all.services).max(self.all.checks);
        self.by_service.get(&service.folded()).copied().unwrap_or_else(all)
    }

    /// The index of a service's mesh endpoints; without any, that of the service as long as no
    /// service was ever lost.
    ///
    /// Source: recording random/catalog8.
    pub fn of_connect(&self, service: &ServiceName) -> Index {
        match self.by_connect.get(&service.folded()) {
            Some(index) => *index,
            None if self.all.extinct == Index(0) => self.of_service(service),
            None => self.all.extinct,
        }
    }

    /// The number of services with instances.
    pub fn service_count(&self) -> usize {
        self.by_service.len()
    }

    /// Their names in lower case.
    pub fn service_names(&self) -> impl Iterator<Item = &ServiceName> {
        self.by_service.keys()
    }

    /// The index of a node with its services.
    pub fn of_node(&self, node: &NodeName) -> Index {
        self.by_node.get(&node.folded()).copied().unwrap_or(self.all.node_extinct)
    }

    /// The topic of the changes that move the index of a service without instances.
    pub fn topic_of_absent(&self) -> Topic {
        if self.all.extinct == Index(0) { Topic::Services } else { Topic::ServiceRemoved }
    }

    fn absent(&self) -> Index {
        if self.all.extinct == Index(0) {
            self.all.nodes.max(self.all.services)
        } else {
            self.all.extinct
        }
    }

    pub fn set_service(&mut self, service: &ServiceName, index: Index) {
        self.by_service.insert(service.folded(), index);
    }

    pub fn set_connect(&mut self, service: &ServiceName, index: Index) {
        self.by_connect.insert(service.folded(), index);
    }

    pub fn set_node(&mut self, node: &NodeName, index: Index) {
        self.by_node.insert(node.folded(), index);
    }

    pub fn remove_node(&mut self, node: &NodeName, index: Index) {
        self.by_node.remove(&node.folded());
        self.all.node_extinct = index;
    }

    pub fn records(&self) -> impl Iterator<Item = Record> + '_ {
        let services = self.by_service.iter().map(|(s, i)| Record::ServiceIndex(s.clone(), *i));
        let connects = self.by_connect.iter().map(|(s, i)| Record::ConnectIndex(s.clone(), *i));
        let nodes = self.by_node.iter().map(|(n, i)| Record::NodeIndex(n.clone(), *i));
        services.chain(connects).chain(nodes)
    }
}

/// An instance was added, removed or changed: call it for the row before and for the row after,
/// when the tables hold the new state.
pub(super) fn touch_instance(writer: &mut Writer<'_>, row: &ServiceRow) {
    let Writer { tables, index, events, .. } = writer;
    let (catalog, index) = (&mut tables.catalog, *index);
    if catalog.instances(&row.service).next().is_some() {
        catalog.indexes.set_service(&row.service, index);
    } else {
        catalog.indexes.by_service.remove(&row.service.folded());
        catalog.indexes.all.extinct = index;
    }
    if let Some(service) = row.connect_destination() {
        if catalog.endpoints(&service).next().is_some() {
            catalog.indexes.set_connect(&service, index);
        } else {
            catalog.indexes.by_connect.remove(&service);
            catalog.indexes.all.extinct = index;
        }
        events.push(Event::MeshTouched { service });
    }
    catalog.indexes.all.services = index;
    catalog.indexes.all.nodes = index;
    if catalog.node(&row.node).is_some() {
        catalog.indexes.set_node(&row.node, index);
    }
}

/// A check of an instance changed.
pub(super) fn touch_checked(writer: &mut Writer<'_>, row: &ServiceRow) {
    writer.tables.catalog.indexes.set_service(&row.service, writer.index);
    if let Some(service) = row.connect_destination() {
        touch_mesh(writer, service);
    }
}

/// A node's row or one of its own checks changed, which changes every instance on it.
pub(super) fn touch_instances_on(writer: &mut Writer<'_>, node: &NodeName) {
    let rows = || writer.tables.catalog.services_on(node);
    let services: BTreeSet<_> = rows().map(|row| row.service.folded()).collect();
    let destinations: BTreeSet<_> = rows().filter_map(|row| row.connect_destination()).collect();
    for service in services {
        writer.tables.catalog.indexes.set_service(&service, writer.index);
        writer.events.push(Event::ServiceTouched { service });
    }
    for service in destinations {
        touch_mesh(writer, service);
    }
}

fn touch_mesh(writer: &mut Writer<'_>, service: ServiceName) {
    writer.tables.catalog.indexes.set_connect(&service, writer.index);
    writer.events.push(Event::MeshTouched { service });
}
