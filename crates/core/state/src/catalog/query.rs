//! The types of catalog queries and their answers, and the topics that a blocking query waits on.
//! A topic is a part of the state whose changes wake the query. Topics use names in lower case,
//! which `folded` returns.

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

/// The state name that matches checks in every state.
pub const STATE_ANY: &str = "any";

/// One read of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct CatalogQuery {
    /// The requested rows.
    pub what: Catalog,
    /// Only rows whose node has all of these metadata pairs are returned.
    pub node_meta: BTreeMap<String, String>,
    /// A filter expression for the rows. The fields that it may use depend on the HTTP endpoint.
    pub filter: Option<Filter>,
    /// If set, rows are sorted by their estimated round-trip time from this node.
    pub near: Option<NodeName>,
}

/// Selects the rows that a read of the catalog returns. The rows themselves are in `CatalogTables`.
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
    /// The checks that have this status. The state `any` matches every check.
    State(String),
    /// Every node with its services and checks.
    NodeInfos,
    /// One node with its services and checks.
    NodeInfo(NodeName),
    /// Every instance of every service.
    Dump,
    /// An empty answer, for data that never exists here, such as the services of another cluster.
    Nothing,
    /// The instances of a service. Each comes with one overall health status instead of its list of
    /// checks.
    ServiceStatus(ServiceRead),
    /// The first node that has this IP address. If no node has it, the first service instance that
    /// does, together with its node.
    Address(IpAddr),
    /// The virtual address of a service in the mesh.
    VirtualAddress(ServiceName),
    /// Every node with its services and checks, reduced to the fields needed to count them.
    Census,
    /// The instances of the ingress gateways that route traffic to a service.
    Ingress(ServiceRead),
    /// Like [`Catalog::Dump`], but limited to the selected services and their sidecar proxies. The
    /// answer reports the same index as a full dump.
    Neighbourhood(Neighbourhood),
}

/// Selects the instances of some services, together with their mesh endpoints.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct Neighbourhood {
    pub services: BTreeSet<ServiceName>,
    /// True to also include the callers of `services`: the sidecar proxies of every service that
    /// has one of `services` as an upstream.
    pub has_callers: bool,
}

/// Selects the instances that `/v1/catalog/service` and `/v1/health/service` return.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub struct ServiceRead {
    pub service: ServiceName,
    /// Only instances that have all of these tags are returned. Case is ignored.
    pub tags: Vec<String>,
    /// True to leave out instances with a check that is not passing.
    pub passing: bool,
    /// True to return the service's mesh endpoints instead of its instances.
    pub connect: bool,
}

impl ServiceRead {
    /// Returns the kinds of change that wake this read when it blocks.
    ///
    /// A service without instances has no index of its own, so a read of its instances reports an
    /// index that all such services share. Changes to other services can raise that shared index,
    /// so they must wake such a read too.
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

/// One service instance with its node, its own checks and the node's checks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Instance {
    /// The node that the instance runs on.
    pub node: Arc<NodeRow>,
    pub service: Arc<ServiceRow>,
    /// The node's checks, followed by the instance's own. Usually there is one of each.
    pub checks: SmallVec<[Arc<CheckRow>; 2]>,
}

impl Instance {
    /// True if any check of the instance or of its node is not passing.
    pub fn is_failing(&self) -> bool {
        self.checks
            .iter()
            .any(|check| Consumer::Passing.excludes(&check.status))
    }

    /// Returns the instance with its checks summarised as a single status.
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
    /// The node that the instance runs on.
    pub node: Arc<NodeRow>,
    pub service: Arc<ServiceRow>,
    /// The worst status among the checks of the instance and of its node.
    pub status: CheckStatus,
}

/// A node with its services and all its checks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeInfo {
    pub node: Arc<NodeRow>,
    /// The instances on the node, sorted by id.
    pub services: Vec<Arc<ServiceRow>>,
    /// The checks of the node and of its instances, sorted by id.
    pub checks: Vec<Arc<CheckRow>>,
}

/// The answer to a read of the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub enum CatalogBody {
    /// Nodes, sorted by name unless the query sorts by distance.
    Nodes(Vec<Arc<NodeRow>>),
    /// One node and its instances sorted by id, or `None` if there is no such node.
    Node(Option<(Arc<NodeRow>, Vec<Arc<ServiceRow>>)>),
    /// Each service name, with the tags of all instances of that service.
    Services(BTreeMap<ServiceName, Vec<String>>),
    Instances(Vec<Instance>),
    Checks(Vec<Arc<CheckRow>>),
    /// Nodes, each with its instances and checks.
    NodeInfos(Vec<NodeInfo>),
    /// The read was aborted because it exceeded the limit on the work that one read may do, for
    /// example because of an expensive filter expression.
    TooCostly,
    /// Instances with their status.
    InstanceStatuses(Vec<InstanceStatus>),
    /// The virtual address of a service, or `None` if the service has none.
    Address(Option<IpAddr>),
}

impl From<Catalog> for CatalogQuery {
    /// Builds a query for everything that `what` selects, without a filter and without sorting by
    /// network distance.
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
    /// Builds a query for every instance of a service.
    pub fn service(service: ServiceName) -> CatalogQuery {
        Catalog::Service(ServiceRead {
            service,
            ..ServiceRead::default()
        })
        .into()
    }

    /// Returns the kinds of change that wake this query when it blocks. Changes of network
    /// coordinates never do.
    ///
    /// As in Consul, a query for rows that do not exist also wakes on unrelated changes. For
    /// example, a query for the checks of a node that has none wakes when any check changes.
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
            // The answer is always empty, but a blocking query must still wait for changes to some
            // part of the state. Use the cluster's own settings, which seldom change.
            Catalog::Nothing => vec![Topic::System],
        }
    }

    /// True if the query selects rows by the metadata or the fields of their nodes, so that a
    /// change to a node can change the answer.
    pub(super) fn reads_nodes(&self) -> bool {
        // A filter on the list of services can test the fields of each instance's node.
        let filters_services = matches!(self.what, Catalog::Services) && self.filter.is_some();
        !self.node_meta.is_empty() || filters_services
    }
}
