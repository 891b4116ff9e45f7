//! The index of each query of the catalog. Clients wait for an index to rise, and with a single one
//! every write would wake them all. So each service and node has its own. A removed one loses it,
//! and uses the index of the latest removal instead.
//!
//! Invariant: an index never decreases, even if its row is removed and registered again, and it
//! moves whenever the answer changes. Source: Consul 2.1 documentation, "Blocking queries";
//! transcripts catalog/basic, health/*.

use serde::Serialize;
use tribune_positional::DeserializePositional;

use crate::ids::{Index, NodeName, ServiceName};
use crate::table::HotTable;
use crate::watch::Topic;

/// The indexes of the catalog's tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub(crate) struct TableIndexes {
    /// The node table; a service's registration moves it too.
    pub nodes: Index,
    pub services: Index,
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
    pub by_service: HotTable<ServiceName, Index>,
    /// Each service with mesh endpoints.
    pub by_connect: HotTable<ServiceName, Index>,
    /// Each node with its services.
    pub by_node: HotTable<NodeName, Index>,
}

impl WatchIndexes {
    /// The index of a service; without instances, one that a new registration will exceed.
    pub fn of_service(&self, service: &ServiceName) -> Index {
        self.by_service
            .get(&service.folded())
            .copied()
            .unwrap_or_else(|| self.absent())
    }

    /// The same for its checks, if the query has only those on some nodes.
    pub fn of_service_checks(&self, service: &ServiceName) -> Index {
        let all = || self.all.nodes.max(self.all.services).max(self.all.checks);
        self.by_service
            .get(&service.folded())
            .copied()
            .unwrap_or_else(all)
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
        self.by_node
            .get(&node.folded())
            .copied()
            .unwrap_or(self.all.node_extinct)
    }

    /// The topic of the changes that move the index of a service without instances.
    pub fn topic_of_absent(&self) -> Topic {
        if self.all.extinct == Index(0) {
            Topic::Services
        } else {
            Topic::ServiceRemoved
        }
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
}
