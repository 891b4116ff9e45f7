//! The rows of the catalog: shared, so that an answer holds pointers and copies nothing.
//! Filters find their fields by the names under which they serialise; snapshots hold no names.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;

use super::query::{Instance, InstanceStatus};
use super::status_changes::StatusChanges;
use super::virtual_address::VirtualAddresses;
use super::watch_indexes::WatchIndexes;
use crate::backup::BackupBytes;
use crate::ids::{CheckId, Index, NodeName, ServiceId, ServiceName};
use crate::shared_strings::{OtherFields, Tags, TextMap, share, share_map, share_some};
use crate::table::{Set, Table, rows_of, seconds_of};

/// One node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeRow {
    /// Its id as text, empty if it has none.
    #[serde(rename = "ID")]
    pub id: String,
    /// Its name as it was registered.
    pub node: NodeName,
    pub address: String,
    pub datacenter: String,
    /// Further addresses by tag; absent differs from empty.
    pub tagged_addresses: Option<TextMap>,
    /// Its metadata; absent differs from empty.
    pub meta: Option<TextMap>,
    /// Its region and zone.
    pub locality: Option<Box<Locality>>,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
}

/// The location of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Locality {
    pub region: String,
    /// The zone within it.
    pub zone: String,
}

/// An address with its port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Address {
    /// Host name or IP address.
    pub address: String,
    /// The port; some clients send invalid numbers, and Consul keeps them.
    pub port: i64,
}

/// The DNS weights of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Weights {
    /// While it is passing.
    pub passing: i64,
    /// While it is warning.
    pub warning: i64,
}

impl Default for Weights {
    fn default() -> Weights {
        Weights { passing: 1, warning: 1 }
    }
}

/// One service instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceRow {
    /// The node it runs on, as that was registered.
    pub node: NodeName,
    /// Its permanent identity, made by the leader's admission at its first registration.
    pub uuid: uuid::Uuid,
    /// Empty for a typical service, else the kind of proxy or gateway.
    pub kind: String,
    /// Its id on its node.
    #[serde(rename = "ID")]
    pub id: ServiceId,
    /// Its service's name.
    pub service: ServiceName,
    /// Its tags; absent differs from empty.
    pub tags: Option<Tags>,
    /// Its address, empty if it is the node's.
    pub address: String,
    /// Further addresses by tag; absent differs from empty.
    pub tagged_addresses: Option<BTreeMap<String, Address>>,
    /// Its metadata; absent differs from empty.
    pub meta: Option<TextMap>,
    /// Its port, 0 if it has none.
    pub port: i64,
    pub weights: Weights,
    /// The destination service of a proxy, else empty; the same as in its settings.
    pub proxy_destination: ServiceName,
    /// True if the instance implements the mesh's protocol itself; the same as in its settings.
    pub connect_native: bool,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
    /// The fields that only clients use.
    #[serde(rename = "*")]
    pub other: OtherFields,
}

impl ServiceRow {
    /// The service whose mesh endpoint this is, in lower case.
    pub fn connect_destination(&self) -> Option<ServiceName> {
        if self.connect_native {
            Some(self.service.folded())
        } else if self.kind == KIND_CONNECT_PROXY && !self.proxy_destination.is_empty() {
            Some(self.proxy_destination.folded())
        } else {
            None
        }
    }
}

/// The state of a check. Clients may also send other texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckStatus {
    /// Healthy.
    Passing,
    /// Unhealthy but usable.
    Warning,
    /// Not usable, or not known yet.
    #[default]
    Critical,
    /// Any other text, as sent.
    Other(String),
}

impl CheckStatus {
    /// Critical if a check is, else a warning unless all pass.
    pub(super) fn of_all<'a>(checks: impl Iterator<Item = &'a Arc<CheckRow>>) -> CheckStatus {
        let known = |check: &Arc<CheckRow>| match &check.status {
            CheckStatus::Other(_) => CheckStatus::Warning,
            status => status.clone(),
        };
        checks.map(known).max().unwrap_or(CheckStatus::Passing)
    }

    /// The status as text.
    pub fn as_str(&self) -> &str {
        match self {
            CheckStatus::Passing => "passing",
            CheckStatus::Warning => "warning",
            CheckStatus::Critical => "critical",
            CheckStatus::Other(text) => text,
        }
    }
}

impl From<&str> for CheckStatus {
    fn from(text: &str) -> CheckStatus {
        match text {
            "passing" => CheckStatus::Passing,
            "warning" => CheckStatus::Warning,
            "critical" => CheckStatus::Critical,
            other => CheckStatus::Other(other.to_owned()),
        }
    }
}

/// One check of a node or of a service instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CheckRow {
    /// The node it belongs to, as that was registered.
    pub node: NodeName,
    /// Its id on its node.
    #[serde(rename = "CheckID")]
    pub id: CheckId,
    /// Its display name.
    pub name: String,
    /// Its state.
    pub status: CheckStatus,
    /// Free notes.
    pub notes: String,
    /// The output of the last run.
    pub output: String,
    /// The instance it checks, empty for a node's check.
    #[serde(rename = "ServiceID")]
    pub service_id: ServiceId,
    /// That instance's service.
    pub service_name: ServiceName,
    /// That instance's tags; absent differs from empty.
    pub service_tags: Option<Tags>,
    /// The kind of check, such as `http`; empty if unknown.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Its interval as a Go duration, empty if it has none.
    pub interval: String,
    /// Its timeout as a Go duration, empty if it has none.
    pub timeout: String,
    /// The index of its creation.
    pub create_index: Index,
    /// The index of its last change.
    pub modify_index: Index,
    /// The fields that only clients use.
    #[serde(rename = "*")]
    pub other: OtherFields,
    /// When its status changed.
    #[serde(skip)]
    pub changes: StatusChanges,
}

/// The catalog's tables and their secondary indexes. Names are in lower case in keys.
#[derive(Clone, Debug, Default)]
pub struct CatalogTables {
    pub(crate) nodes: Table<NodeName, Arc<NodeRow>>,
    /// Node ids (lower case) to names.
    node_ids: Table<String, NodeName>,
    pub(crate) services: Table<InstanceKey, Arc<ServiceRow>>,
    pub(crate) by_service: Set<(ServiceName, InstanceKey)>,
    pub(crate) checks: Table<(NodeName, CheckId), Arc<CheckRow>>,
    /// Checks by service instance; node checks have the empty id.
    checks_of: Set<(InstanceKey, CheckId)>,
    /// The checks that do not pass.
    pub(crate) failing: Set<(NodeName, CheckId)>,
    /// Those of `by_service` whose service has a capital letter in its name.
    pub(crate) capitalised: Set<(ServiceName, InstanceKey)>,
    /// Mesh endpoints by their service.
    pub(crate) by_connect: Set<(ServiceName, InstanceKey)>,
    /// The virtual addresses of the services that have mesh endpoints.
    pub(crate) virtuals: VirtualAddresses,
    /// The index that each read waits on.
    pub(crate) indexes: WatchIndexes,
    /// Of the instances and checks.
    pub(crate) backup_bytes: BackupBytes,
}

pub(crate) type InstanceKey = (NodeName, ServiceId);

impl CatalogTables {
    /// The node of a name, in any case.
    pub fn node(&self, name: &NodeName) -> Option<&Arc<NodeRow>> {
        self.nodes.get(&name.folded())
    }

    /// The node of an id, in any case.
    pub fn node_by_id(&self, id: &str) -> Option<&Arc<NodeRow>> {
        self.node_ids.get(&id.to_lowercase()).and_then(|name| self.node(name))
    }

    /// One service instance.
    pub fn service(&self, node: &NodeName, id: &ServiceId) -> Option<&Arc<ServiceRow>> {
        self.services.get(&(node.folded(), id.clone()))
    }

    /// The virtual address of a service that has endpoints in the mesh.
    pub fn virtual_address(&self, service: &ServiceName) -> Option<Ipv4Addr> {
        self.virtuals.address(service)
    }

    /// One check.
    pub fn check(&self, node: &NodeName, id: &CheckId) -> Option<&Arc<CheckRow>> {
        self.checks.get(&(node.folded(), id.clone()))
    }
}

/// These methods change a row and its secondary indexes together.
impl CatalogTables {
    pub(crate) fn load_node(&mut self, row: Arc<NodeRow>) {
        if !row.id.is_empty() {
            self.node_ids.insert(row.id.to_lowercase(), row.node.clone());
        }
        self.nodes.insert(row.node.folded(), row);
    }

    pub(crate) fn load_service(&mut self, row: ServiceRow) -> Arc<ServiceRow> {
        let like = self.instances(&row.service).next().cloned();
        self.load_service_like(row, like.as_deref())
    }

    /// The same if the caller knows another instance of the service, or that there is none.
    pub(crate) fn load_service_like(
        &mut self,
        mut row: ServiceRow,
        like: Option<&ServiceRow>,
    ) -> Arc<ServiceRow> {
        self.share_service(&mut row, like);
        let row = Arc::new(row);
        let key = (row.node.folded(), row.id.clone());
        let service = row.service.folded();
        if service != row.service {
            self.capitalised.insert((service.clone(), key.clone()));
        }
        self.by_service.insert((service, key.clone()));
        if let Some(destination) = row.connect_destination() {
            self.virtuals.add_endpoint(&row, &destination);
            self.by_connect.insert((destination, key.clone()));
        }
        self.backup_bytes.add(&row);
        self.backup_bytes.remove(self.services.insert(key, row.clone()).as_ref());
        row
    }

    pub(crate) fn load_check(&mut self, mut row: CheckRow) -> Arc<CheckRow> {
        self.share_check(&mut row);
        let row = Arc::new(row);
        let node = row.node.folded();
        self.checks_of.insert(((node.clone(), row.service_id.clone()), row.id.clone()));
        let key = (node, row.id.clone());
        if row.status == CheckStatus::Passing {
            self.failing.remove(&key);
        } else {
            self.failing.insert(key.clone());
        }
        self.backup_bytes.add(&row);
        self.backup_bytes.remove(self.checks.insert(key, row.clone()).as_ref());
        row
    }

    /// Lets an instance share equal texts with its node and with another instance of its service:
    /// there are many rows, and most texts are the same in all instances.
    fn share_service(&self, row: &mut ServiceRow, like: Option<&ServiceRow>) {
        if let Some(node) = self.node(&row.node) {
            row.node.share(&node.node);
        }
        if row.service.as_str() == row.id.as_str() {
            row.service = row.id.as_service_name();
        }
        let Some(like) = like else { return };
        row.service.share(&like.service);
        share(&mut row.other.0, &like.other.0);
        row.proxy_destination.share(&like.proxy_destination);
        share_some(&mut row.tags, like.tags.as_ref());
        share_map(&mut row.meta, like.meta.as_ref());
    }

    /// The same for a check, its instance and its node.
    fn share_check(&self, row: &mut CheckRow) {
        if let Some(node) = self.node(&row.node) {
            row.node.share(&node.node);
        }
        if row.other.0.is_empty() {
            row.other = OtherFields::default();
        }
        let Some(service) = self.service(&row.node, &row.service_id) else { return };
        row.service_id = service.id.clone();
        row.service_name.share(&service.service);
        share_some(&mut row.service_tags, service.tags.as_ref());
    }

    pub(crate) fn unload_node(&mut self, node: &NodeName) {
        if let Some(row) = self.nodes.remove(&node.folded()) {
            self.node_ids.remove(&row.id.to_lowercase());
        }
    }

    pub(crate) fn unload_service(&mut self, node: &NodeName, id: &ServiceId) {
        let key = (node.folded(), id.clone());
        let Some(row) = self.services.remove(&key) else { return };
        self.backup_bytes.remove(Some(&row));
        let by_name = (row.service.folded(), key.clone());
        self.by_service.remove(&by_name);
        self.capitalised.remove(&by_name);
        if let Some(destination) = row.connect_destination() {
            self.by_connect.remove(&(destination.clone(), key));
            if self.endpoints(&destination).next().is_none() {
                self.virtuals.release(&destination);
            }
        }
    }

    pub(crate) fn unload_check(&mut self, node: &NodeName, id: &CheckId) -> Option<Arc<CheckRow>> {
        let node = node.folded();
        let key = (node.clone(), id.clone());
        let row = self.checks.remove(&key)?;
        self.failing.remove(&key);
        self.backup_bytes.remove(Some(&row));
        self.checks_of.remove(&((node, row.service_id.clone()), id.clone()));
        Some(row)
    }

    /// Every node, by name.
    pub fn all_nodes(&self) -> impl Iterator<Item = &Arc<NodeRow>> {
        self.nodes.iter().map(|(_, row)| row)
    }

    /// The checks that do not pass, each with the name of its node in lower case.
    pub(crate) fn failing_checks(&self) -> impl Iterator<Item = (&NodeName, &Arc<CheckRow>)> {
        self.failing.iter().filter_map(|key| Some((&key.0, self.checks.get(key)?)))
    }

    /// Every instance, by node and id.
    pub fn all_services(&self) -> impl Iterator<Item = &Arc<ServiceRow>> {
        self.services.iter().map(|(_, row)| row)
    }

    /// Every instance, by service, node and id.
    pub fn all_instances(&self) -> impl Iterator<Item = &Arc<ServiceRow>> {
        self.by_service.iter().filter_map(|(_, key)| self.services.get(key))
    }

    /// The instances on a node, by id.
    pub fn services_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        rows_of(&self.services, node.folded())
    }

    /// The checks on a node, its own and those of its instances, by id.
    pub fn checks_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<CheckRow>> + use<'_> {
        rows_of(&self.checks, node.folded())
    }

    /// The checks of one instance, by id; of the node itself for the empty id.
    pub fn checks_of(
        &self,
        node: &NodeName,
        id: &ServiceId,
    ) -> impl Iterator<Item = &Arc<CheckRow>> + use<'_> {
        let node = node.folded();
        let ids = seconds_of(&self.checks_of, (node.clone(), id.clone()));
        ids.filter_map(move |id| self.checks.get(&(node.clone(), id.clone())))
    }

    /// The instances of a service, by node and id.
    pub fn instances(
        &self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        let keys = seconds_of(&self.by_service, service.folded());
        keys.filter_map(|key| self.services.get(key))
    }

    /// The mesh endpoints of a service, by node and id.
    pub fn endpoints(
        &self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        let keys = seconds_of(&self.by_connect, service.folded());
        keys.filter_map(|key| self.services.get(key))
    }

    /// Instances with their nodes and checks, as in health queries. The checks of a node are found
    /// once for consecutive instances on it: a node may have thousands of both.
    pub fn with_checks<'a>(
        &'a self,
        rows: impl Iterator<Item = &'a Arc<ServiceRow>>,
    ) -> impl Iterator<Item = Instance> {
        let mut last: Option<(&NodeName, &Arc<NodeRow>)> = None;
        let mut of_node: Vec<&Arc<CheckRow>> = Vec::new();
        rows.filter_map(move |service| {
            let node = match last {
                Some((name, node)) if *name == service.node => node,
                _ => {
                    let node = self.node(&service.node)?;
                    of_node.clear();
                    of_node.extend(self.checks_of(&service.node, &ServiceId::default()));
                    last = Some((&service.node, node));
                    node
                }
            };
            let of_service = self.checks_of(&service.node, &service.id);
            let checks = of_node.iter().copied().chain(of_service).cloned().collect();
            Some(Instance { node: node.clone(), service: service.clone(), checks })
        })
    }

    /// Instances with their nodes and their status. That of a node is found once for consecutive
    /// instances on it.
    pub(super) fn with_status<'a>(
        &'a self,
        rows: impl Iterator<Item = &'a Arc<ServiceRow>>,
    ) -> impl Iterator<Item = InstanceStatus> {
        let mut last: Option<(&NodeName, &Arc<NodeRow>, CheckStatus)> = None;
        rows.filter_map(move |service| {
            let (node, of_node) = match &last {
                Some((name, node, status)) if **name == service.node => (*node, status),
                _ => {
                    let node = self.node(&service.node)?;
                    let status =
                        CheckStatus::of_all(self.checks_of(&service.node, &ServiceId::default()));
                    (node, &last.insert((&service.node, node, status)).2)
                }
            };
            let own = CheckStatus::of_all(self.checks_of(&service.node, &service.id));
            let status = of_node.clone().max(own);
            Some(InstanceStatus { node: node.clone(), service: service.clone(), status })
        })
    }
}
