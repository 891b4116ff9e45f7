//! The indexes that catalog queries report. Clients wait for an index to rise, and with a single
//! index every write would wake them all. Each service and node therefore has its own. Once a
//! service or node is removed, its queries report the index of the latest removal instead.
//!
//! Invariant: an index never decreases, even if its row is removed and registered again, and it
//! rises whenever the answer changes. Source: Consul 2.1 documentation, "Blocking queries";
//! transcripts catalog/basic, health/*.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::{Index, NodeName, ServiceName};
use crate::table::HotTable;
use crate::watch::Topic;

/// The index of the last change to each of the catalog's tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub(crate) struct TableIndexes {
    /// The index of the node table. A change to a service instance raises it too.
    pub nodes: Index,
    pub services: Index,
    pub checks: Index,
    /// The latest index at which any service lost its last instance or its last mesh endpoint.
    pub extinct: Index,
    /// The latest index at which any node was removed.
    pub node_extinct: Index,
}

/// The indexes of the catalog's tables, and of single nodes and services.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchIndexes {
    pub all: TableIndexes,
    /// The index of each service that has instances. It rises when an instance, one of its checks
    /// or its node changes.
    pub by_service: HotTable<ServiceName, Index>,
    /// The index of the mesh endpoints of each service that has any.
    pub by_connect: HotTable<ServiceName, Index>,
    /// The index of each node. It rises when the node or one of its instances changes.
    pub by_node: HotTable<NodeName, Index>,
}

impl WatchIndexes {
    /// The index of a service. For a service without instances, this is an index that its next
    /// registration will exceed.
    pub fn of_service(&self, service: &ServiceName) -> Index {
        self.by_service
            .get(&service.folded())
            .copied()
            .unwrap_or_else(|| self.absent())
    }

    /// The index of a service's checks, for a query that selects them by node metadata. For a
    /// service without instances, this is the index of the whole catalog.
    pub fn of_service_checks(&self, service: &ServiceName) -> Index {
        let catalog_index = || self.all.nodes.max(self.all.services).max(self.all.checks);
        self.by_service
            .get(&service.folded())
            .copied()
            .unwrap_or_else(catalog_index)
    }

    /// The index of a service's mesh endpoints. If it has none, this is the latest index at which
    /// any service disappeared, or the service's own index if that has never happened.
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

    /// The lowercase names of all services that have instances.
    pub fn service_names(&self) -> impl Iterator<Item = &ServiceName> {
        self.by_service.keys()
    }

    /// The index of a node and its instances. An unknown node has that of the latest node removal.
    pub fn of_node(&self, node: &NodeName) -> Index {
        self.by_node
            .get(&node.folded())
            .copied()
            .unwrap_or(self.all.node_extinct)
    }

    /// The topic whose changes raise the index that is reported for a service without instances.
    pub fn topic_of_absent(&self) -> Topic {
        if self.all.extinct == Index(0) {
            Topic::Services
        } else {
            Topic::ServiceRemoved
        }
    }

    /// The index that is reported for a service without instances.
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
}
