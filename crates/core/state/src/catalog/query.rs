//! Queries of the catalog with their filters and order.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use tribune_positional::DeserializePositional;

use super::eligibility::Consumer;
use super::rows::{CheckRow, CheckStatus, NodeRow, ServiceRow};
use super::tables::CatalogTables;
use crate::filter::Filter;
use crate::ids::{NodeName, ServiceName};
use crate::watch::Topic;

/// Matches checks in every state.
pub const STATE_ANY: &str = "any";

/// One read of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct CatalogQuery {
    /// The requested rows.
    pub what: Catalog,
    /// Metadata that a row's node must all have.
    pub node_meta: BTreeMap<String, String>,
    /// A filter for the rows; its model is the endpoint's.
    pub filter: Option<Filter>,
    /// The node from which on rows are sorted by distance.
    pub near: Option<NodeName>,
}

/// The rows that a read of the catalog returns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub enum Catalog {
    /// Every node.
    Nodes,
    /// One node and its services.
    Node(NodeName),
    /// Every service with its tags.
    Services,
    /// A service's instances with their nodes and checks.
    Service(ServiceRead),
    /// The checks of one node.
    NodeChecks(NodeName),
    /// The checks of a service's instances.
    ServiceChecks(ServiceName),
    /// The checks in a state; `any` matches all.
    State(String),
    /// Every node with its services and checks.
    NodeInfos,
    /// One node with its services and checks.
    NodeInfo(NodeName),
    /// Every instance of every service.
    Dump,
    /// Nothing: for data that never exists here, such as the services of another cluster.
    Nothing,
    /// A service's instances, each with a status instead of its checks.
    ServiceStatus(ServiceRead),
    /// The first node with an address. Without one, the first instance with it, and its node.
    Address(IpAddr),
    /// The virtual address of a service in the mesh.
    VirtualAddress(ServiceName),
    /// Every node with its services and checks, each with only what is needed to count them.
    Census,
    /// The instances of the ingress gateways of a service.
    Ingress(ServiceRead),
    /// A part of [`Catalog::Dump`], with the index of the whole.
    Neighbourhood(Neighbourhood),
}

/// The instances of some services, with their mesh endpoints.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct Neighbourhood {
    pub services: BTreeSet<ServiceName>,
    /// True to add the mesh endpoints of the services that have one of these as an upstream.
    pub has_callers: bool,
}

/// Which instances of a service catalog/service and health/service return.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct ServiceRead {
    pub service: ServiceName,
    /// Tags that an instance must all have, in any case.
    pub tags: Vec<String>,
    /// True to leave out instances with a check that is not passing.
    pub passing: bool,
    /// True to find the mesh endpoints of the service instead.
    pub connect: bool,
}

impl ServiceRead {
    fn topics(&self, tables: &CatalogTables) -> Vec<Topic> {
        let service = self.service.folded();
        if self.connect {
            vec![Topic::ServiceMesh(service)]
        } else if tables.instances(&self.service).next().is_none() {
            vec![Topic::Service(service), tables.indexes.topic_of_absent()]
        } else {
            vec![Topic::Service(service)]
        }
    }
}

/// One service instance with its node and every check that concerns it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Instance {
    /// Where it runs.
    pub node: Arc<NodeRow>,
    pub service: Arc<ServiceRow>,
    /// The node's checks, then its own. Usually there is one of each.
    pub checks: SmallVec<[Arc<CheckRow>; 2]>,
}

impl Instance {
    /// True if any check of it or of its node is not passing.
    pub fn is_failing(&self) -> bool {
        self.checks
            .iter()
            .any(|check| Consumer::Passing.excludes(&check.status))
    }

    /// The same with one status in place of its checks.
    pub fn status(&self) -> InstanceStatus {
        let status = CheckStatus::of_all(self.checks.iter());
        InstanceStatus {
            node: self.node.clone(),
            service: self.service.clone(),
            status,
        }
    }
}

/// One service instance with its node and its status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct InstanceStatus {
    /// Where it runs.
    pub node: Arc<NodeRow>,
    pub service: Arc<ServiceRow>,
    /// Critical if one of its checks or of its node's is. Otherwise a warning, unless all pass.
    pub status: CheckStatus,
}

/// A node with its services and all its checks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeInfo {
    pub node: Arc<NodeRow>,
    /// Its instances, by id.
    pub services: Vec<Arc<ServiceRow>>,
    /// Its own checks and its instances' checks, by id.
    pub checks: Vec<Arc<CheckRow>>,
}

/// The answer to a read of the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum CatalogBody {
    /// Nodes by name.
    Nodes(Vec<Arc<NodeRow>>),
    /// One node and its services by id; none if there is no such node.
    Node(Option<(Arc<NodeRow>, Vec<Arc<ServiceRow>>)>),
    /// Services with the tags of all their instances.
    Services(BTreeMap<ServiceName, Vec<String>>),
    Instances(Vec<Instance>),
    Checks(Vec<Arc<CheckRow>>),
    /// Nodes with all they have.
    NodeInfos(Vec<NodeInfo>),
    /// Nothing: the filter takes too many steps.
    TooCostly,
    /// Instances with their status.
    InstanceStatuses(Vec<InstanceStatus>),
    /// An address; none if there is no such service.
    Address(Option<IpAddr>),
}

impl From<Catalog> for CatalogQuery {
    /// All of it, in the store's order.
    fn from(what: Catalog) -> CatalogQuery {
        CatalogQuery {
            what,
            node_meta: BTreeMap::new(),
            filter: None,
            near: None,
        }
    }
}

impl CatalogQuery {
    /// Every instance of a service.
    pub fn service(service: ServiceName) -> CatalogQuery {
        Catalog::Service(ServiceRead {
            service,
            ..ServiceRead::default()
        })
        .into()
    }

    /// The topics that end a wait for another answer. Changes of coordinates wake no query, and
    /// queries of absent rows also wake for other rows of the same kind, as in Consul.
    pub(crate) fn topics(&self, tables: &CatalogTables) -> Vec<Topic> {
        match &self.what {
            Catalog::Nodes => vec![Topic::Nodes],
            Catalog::Node(node) => vec![Topic::Node(node.folded())],
            Catalog::NodeChecks(node) if tables.checks_on(node).next().is_none() => {
                vec![Topic::Checks]
            }
            Catalog::NodeChecks(node) => vec![Topic::NodeChecks(node.folded())],
            Catalog::Services if self.reads_nodes() => vec![Topic::Services, Topic::Nodes],
            Catalog::Services => vec![Topic::Services],
            Catalog::Service(read) | Catalog::ServiceStatus(read) => read.topics(tables),
            Catalog::VirtualAddress(service) => {
                vec![Topic::ServiceMesh(service.folded()), Topic::ConfigEntries]
            }
            Catalog::Ingress(read) => vec![Topic::ServiceMesh(read.service.folded())],
            Catalog::Address(_) => vec![Topic::Nodes, Topic::Services],
            Catalog::ServiceChecks(service) => vec![Topic::Service(service.folded())],
            Catalog::State(_) if self.reads_nodes() => vec![Topic::Checks, Topic::Nodes],
            Catalog::State(_) => vec![Topic::Checks],
            Catalog::NodeInfos
            | Catalog::NodeInfo(_)
            | Catalog::Dump
            | Catalog::Neighbourhood(_)
            | Catalog::Census => {
                vec![Topic::Nodes, Topic::Services, Topic::Checks]
            }
            Catalog::Nothing => vec![Topic::System],
        }
    }

    /// True if the rows are not nodes but depend on the metadata or fields of their nodes.
    pub(super) fn reads_nodes(&self) -> bool {
        let filtered = matches!(self.what, Catalog::Services) && self.filter.is_some();
        !self.node_meta.is_empty() || filtered
    }
}
