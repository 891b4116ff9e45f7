//! The indexes that catalog queries report. Clients wait for an index to rise, and with a single
//! index every write would wake them all. Each service and node therefore has its own. Once a
//! service or node is removed, its queries report the index of the latest removal instead.
//! Names are stored `folded`, which means in lower case.
//!
//! Invariant: an index never decreases, even if its row is removed and registered again, and it
//! rises whenever the answer changes.
//!
//! Source: Consul 2.1 documentation, "Blocking queries"; transcripts catalog/basic, health/*.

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
    ///
    /// A service without instances has no index of its own any more, so blocking queries for it
    /// report this one. `touch_instance` updates this field when it removes a service's index.
    pub extinct: Index,
    /// The latest index at which any node was removed.
    pub node_extinct: Index,
}

/// The indexes that blocking queries report (`X-Consul-Index`): one for each catalog table, and one
/// for each node and service.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchIndexes {
    pub all: TableIndexes,
    /// The index of each service that has instances. It rises when an instance, one of its checks
    /// or its node changes.
    pub by_service: HotTable<ServiceName, Index>,
    /// For each service in the mesh, the index at which its sidecar proxies or Connect-native
    /// instances last changed.
    pub by_connect: HotTable<ServiceName, Index>,
    /// The index of each node. It rises when the node or one of its instances changes.
    pub by_node: HotTable<NodeName, Index>,
}

/// These methods return the indexes that blocking catalog queries report. A service without
/// instances has no index of its own, so each method falls back to a catalog-wide index. The
/// fallback differs between kinds of query, to match Consul:
///
/// | Method | Before any service was removed | Afterwards |
/// |---|---|---|
/// | `of_service` | last change to a node or service | last removal of a service |
/// | `of_connect` (mesh endpoints) | same as `of_service` | last removal of a service |
/// | `of_service_checks` | last change to the catalog | last change to the catalog |
impl WatchIndexes {
    /// Returns the index that a blocking query for a service reports.
    ///
    /// A service without instances has no index of its own. For it, this returns the index at which
    /// any service last disappeared or, if none ever has, the index of the last change to any node
    /// or service. Registering an instance later gives the service a higher index, so that waiting
    /// queries wake up.
    pub fn of_service(&self, service: &ServiceName) -> Index {
        self.by_service
            .get(&service.folded())
            .copied()
            .unwrap_or_else(|| self.of_absent_service())
    }

    /// Returns the index to report for a query that lists a service's checks and filters them by
    /// node metadata. A change to a node can change that answer, but does not raise the index of
    /// the checks table. So this returns the service's own index, which does rise when one of its
    /// nodes changes. For a service without instances, it returns the index of the whole catalog.
    pub fn of_service_checks(&self, service: &ServiceName) -> Index {
        let catalog_index = || self.all.nodes.max(self.all.services).max(self.all.checks);
        self.by_service
            .get(&service.folded())
            .copied()
            .unwrap_or_else(catalog_index)
    }

    /// Returns the index that a query for a service's mesh endpoints (its sidecar proxies and
    /// Connect-native instances) reports.
    ///
    /// A service without endpoints reports the index at which any service last disappeared from the
    /// catalog. If no service has ever disappeared, it reports the same index as `of_service`.
    ///
    /// Source: Consul's behaviour, as recorded in transcripts/random/catalog8.
    pub fn of_connect(&self, service: &ServiceName) -> Index {
        match self.by_connect.get(&service.folded()) {
            Some(index) => *index,
            None if self.no_service_ever_removed() => self.of_service(service),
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

    /// Returns the blocking-query index of a node and its instances. For a node that does not
    /// exist, this is the index at which any node was last removed. That way, the index rises when
    /// a node is removed, instead of falling to 0.
    pub fn of_node(&self, node: &NodeName) -> Index {
        self.by_node
            .get(&node.folded())
            .copied()
            .unwrap_or(self.all.node_extinct)
    }

    /// Returns the topic (the kind of change) that a blocking query for a service without instances
    /// must also wait on. Such a query reports a catalog-wide index, which changes to other
    /// services can raise even though the result stays empty.
    ///
    /// That index is normally the one of the last removal of a service, so the topic is
    /// `Topic::ServiceRemoved`. If no service has ever been removed, any change to a service raises
    /// the index, so the topic is `Topic::Services`.
    pub fn topic_of_absent(&self) -> Topic {
        if self.no_service_ever_removed() {
            Topic::Services
        } else {
            Topic::ServiceRemoved
        }
    }

    /// The index that is reported for a service without instances.
    fn of_absent_service(&self) -> Index {
        if self.no_service_ever_removed() {
            self.all.nodes.max(self.all.services)
        } else {
            self.all.extinct
        }
    }

    fn no_service_ever_removed(&self) -> bool {
        self.all.extinct == Index(0)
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
