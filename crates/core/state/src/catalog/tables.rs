//! The catalog's tables, which change together with their secondary indexes.

use std::net::Ipv4Addr;
use std::sync::Arc;

use smallvec::SmallVec;
use tribune_ordering::Order as _;

use super::callers::Callers;
use super::order::{ByInstance, ByNode, ByService, ChecksByNode, Folded};
use super::query::{Instance, InstanceStatus, Neighbourhood};
use super::rows::{CheckRow, CheckStatus, NodeRow, ServiceRow};
use super::virtual_address::VirtualAddresses;
use super::watch_indexes::WatchIndexes;
use crate::backup::BackupBytes;
use crate::ids::{CheckId, NodeName, ServiceId, ServiceName};
use crate::shared_strings::{OtherFields, share, share_map, share_some};
use crate::table::{HotSet, HotTable, Order as _, RowSet, Table, seconds_of};

/// The catalog's tables and their secondary indexes. Names are in lower case in keys.
#[derive(Clone, Debug, Default)]
pub struct CatalogTables {
    pub(crate) nodes: HotTable<NodeName, Arc<NodeRow>>,
    /// Node ids (lower case) to names.
    node_ids: Table<String, NodeName>,
    pub(crate) services: RowSet<ByNode>,
    pub(crate) by_service: RowSet<ByService>,
    pub(crate) checks: RowSet<ChecksByNode>,
    /// Checks by service instance; node checks have the empty id.
    checks_of: RowSet<ByInstance>,
    /// The checks that do not pass.
    pub(crate) failing: HotSet<(NodeName, CheckId)>,
    /// The instances whose service name contains a capital letter.
    pub(crate) capitalised: HotSet<(ServiceName, InstanceKey)>,
    /// Mesh endpoints by their service.
    pub(crate) by_connect: HotSet<(ServiceName, InstanceKey)>,
    pub(super) callers: Callers,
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
        self.node_ids
            .get(&id.to_lowercase())
            .and_then(|name| self.node(name))
    }

    /// One service instance.
    pub fn service(&self, node: &NodeName, id: &ServiceId) -> Option<&Arc<ServiceRow>> {
        self.services.get((Folded(node.as_str()), id.as_str()))
    }

    /// The virtual address of a service that has endpoints in the mesh.
    pub fn virtual_address(&self, service: &ServiceName) -> Option<Ipv4Addr> {
        self.virtuals.address(service)
    }

    /// One check.
    pub fn check(&self, node: &NodeName, id: &CheckId) -> Option<&Arc<CheckRow>> {
        self.checks.get((Folded(node.as_str()), id.as_str()))
    }
}

/// These methods change a row and its secondary indexes together.
impl CatalogTables {
    pub(crate) fn load_node(&mut self, row: Arc<NodeRow>) {
        if !row.id.is_empty() {
            self.node_ids
                .insert(row.id.to_lowercase(), row.node.clone());
        }
        self.nodes.insert(row.node.folded(), row);
    }

    pub(crate) fn load_service(&mut self, row: ServiceRow) -> Arc<ServiceRow> {
        let like = self.first_instance(&row.service).cloned();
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
            self.capitalised.insert((service, key.clone()));
        }
        self.by_service.insert(&row);
        if let Some(destination) = row.connect_destination() {
            self.virtuals.add_endpoint(&row, &destination);
            self.callers.add(&row, &destination);
            self.by_connect.insert((destination, key));
        }
        self.backup_bytes.add(&row);
        self.backup_bytes
            .remove(self.services.insert(&row).as_ref());
        row
    }

    pub(crate) fn load_check(&mut self, mut row: CheckRow) -> Arc<CheckRow> {
        self.share_check(&mut row);
        let row = Arc::new(row);
        self.checks_of.insert(&row);
        let key = (row.node.folded(), row.id.clone());
        if row.status == CheckStatus::Passing {
            self.failing.remove(&key);
        } else {
            self.failing.insert(key);
        }
        self.backup_bytes.add(&row);
        self.backup_bytes.remove(self.checks.insert(&row).as_ref());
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
        let Some(service) = self.service(&row.node, &row.service_id) else {
            return;
        };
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
        let Some(row) = self.service(node, id).cloned() else {
            return;
        };
        self.services.remove(&row);
        self.backup_bytes.remove(Some(&row));
        self.by_service.remove(&row);
        self.capitalised
            .remove(&(row.service.folded(), key.clone()));
        if let Some(destination) = row.connect_destination() {
            self.callers.remove(&row, &destination);
            self.by_connect.remove(&(destination.clone(), key));
            if self.endpoints(&destination).next().is_none() {
                self.virtuals.release(&destination);
            }
        }
    }

    pub(crate) fn unload_check(&mut self, node: &NodeName, id: &CheckId) -> Option<Arc<CheckRow>> {
        let row = self.check(node, id)?.clone();
        self.checks.remove(&row);
        self.failing.remove(&(node.folded(), id.clone()));
        self.backup_bytes.remove(Some(&row));
        self.checks_of.remove(&row);
        Some(row)
    }

    /// Every node, by name.
    pub fn all_nodes(&self) -> impl Iterator<Item = &Arc<NodeRow>> {
        self.nodes.iter().map(|(_, row)| row)
    }

    /// Every check, by node and id.
    pub fn all_checks(&self) -> impl Iterator<Item = &Arc<CheckRow>> {
        self.checks.iter()
    }

    /// The checks that do not pass, each with the name of its node in lower case.
    pub(crate) fn failing_checks(&self) -> impl Iterator<Item = (&NodeName, &Arc<CheckRow>)> {
        self.failing
            .iter()
            .filter_map(|(node, id)| Some((node, self.check(node, id)?)))
    }

    /// The checks on a node that do not pass, by id.
    pub(super) fn failing_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<CheckRow>> {
        seconds_of(&self.failing, node.folded()).filter_map(|id| self.check(node, id))
    }

    /// Every instance, by node and id.
    pub fn all_services(&self) -> impl Iterator<Item = &Arc<ServiceRow>> {
        self.services.iter()
    }

    /// Every instance, by service, node and id.
    pub fn all_instances(&self) -> impl Iterator<Item = &Arc<ServiceRow>> {
        self.by_service.iter()
    }

    /// The instances on a node, by id.
    pub fn services_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        let rows = self.services.starting_at((Folded(node.as_str()), ""));
        let node = node.clone();
        rows.take_while(move |row| Folded(row.node.as_str()) == Folded(node.as_str()))
    }

    /// The node checks and service checks on a node, by id.
    pub fn checks_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<CheckRow>> + use<'_> {
        let rows = self.checks.starting_at((Folded(node.as_str()), ""));
        let node = node.clone();
        rows.take_while(move |row| Folded(row.node.as_str()) == Folded(node.as_str()))
    }

    /// The checks of one instance, by id; of the node itself for the empty id.
    pub fn checks_of(
        &self,
        node: &NodeName,
        id: &ServiceId,
    ) -> impl Iterator<Item = &Arc<CheckRow>> + use<'_> {
        let rows = self
            .checks_of
            .starting_at((Folded(node.as_str()), id.as_str(), ""));
        let node = node.clone();
        let id = id.clone();
        rows.take_while(move |row| {
            row.service_id == id && Folded(row.node.as_str()) == Folded(node.as_str())
        })
    }

    /// The instances of a service, by node and id.
    pub fn instances(
        &self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        let rows = self
            .by_service
            .starting_at((Folded(service.as_str()), Folded(""), ""));
        let service = service.clone();
        rows.take_while(move |row| Folded(row.service.as_str()) == Folded(service.as_str()))
    }

    pub(super) fn first_instance(&self, service: &ServiceName) -> Option<&Arc<ServiceRow>> {
        let service = Folded(service.as_str());
        self.by_service
            .first_from((service, Folded(""), ""))
            .filter(|row| Folded(row.service.as_str()) == service)
    }

    /// The mesh endpoints of a service, by node and id.
    pub fn endpoints(
        &self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        let keys = seconds_of(&self.by_connect, service.folded());
        keys.filter_map(|(node, id)| self.service(node, id))
    }

    /// The instances of a neighbourhood, by service, node and id.
    pub(super) fn neighbourhood(&self, wanted: &Neighbourhood) -> Vec<&Arc<ServiceRow>> {
        let mut served = Vec::from_iter(&wanted.services);
        if wanted.has_callers {
            served.extend(
                wanted
                    .services
                    .iter()
                    .flat_map(|name| self.callers.of(name)),
            );
        }
        served.order();
        served.dedup();
        let mut rows: Vec<_> = wanted
            .services
            .iter()
            .flat_map(|name| self.instances(name))
            .collect();
        rows.extend(served.into_iter().flat_map(|name| self.endpoints(name)));
        rows.order_by_key(|&row| ByService::key(row));
        rows.dedup_by(|one, other| Arc::ptr_eq(one, other));
        rows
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
            let mut checks = SmallVec::with_capacity(of_node.len() + 1);
            checks.extend(of_node.iter().copied().chain(of_service).cloned());
            Some(Instance {
                node: node.clone(),
                service: service.clone(),
                checks,
            })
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
            Some(InstanceStatus {
                node: node.clone(),
                service: service.clone(),
                status,
            })
        })
    }
}
