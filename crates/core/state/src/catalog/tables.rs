//! The catalog's tables, which change together with their secondary indexes.
//!
//! Node and service names ignore case: `name.folded()` is a lower-case copy, and `Folded(name)`
//! compares as one. A `RowSet` is sorted by a tuple of names. To find the rows with given first
//! names, a lookup fills the rest of the tuple with "", which sorts first, and reads on from there.
//!
//! A *mesh endpoint* of a service is a sidecar proxy for it, or a Connect-native instance of it.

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
use crate::Index;
use crate::backup::BackupBytes;
use crate::ids::{CheckId, NodeName, ServiceId, ServiceName};
use crate::shared_strings::{OtherFields, share, share_map, share_some};
use crate::table::{HotSet, HotTable, Order as _, RowSet, Table, seconds_of};

/// The catalog's tables and their secondary indexes. Node and service names in keys are lowercase.
#[derive(Clone, Debug, Default)]
pub struct CatalogTables {
    pub(crate) nodes: HotTable<NodeName, Arc<NodeRow>>,
    /// Maps each lowercase node id to the node's name.
    node_ids: Table<String, NodeName>,
    /// The instances, sorted by node and id.
    pub(crate) services: RowSet<ByNode>,
    /// The instances, sorted by service, node and id.
    pub(crate) by_service: RowSet<ByService>,
    /// The checks, sorted by node and id.
    pub(crate) checks: RowSet<ChecksByNode>,
    /// The checks, sorted by their instance. Node checks have an empty service id.
    checks_by_instance: RowSet<ByInstance>,
    /// The checks that do not pass.
    pub(crate) failing: HotSet<(NodeName, CheckId)>,
    /// The instances whose service name contains a capital letter. The catalog ignores case, so
    /// instances registered as `Web` and `web` belong to one service, but ACL rules are
    /// case-sensitive. A listing normally checks ACLs once per service, with the lower-case name.
    /// For a service in this set, it must check each instance's own spelling.
    pub(crate) capitalised: HotSet<(ServiceName, InstanceKey)>,
    /// The mesh endpoints, keyed by the service that they serve.
    pub(crate) by_connect: HotSet<(ServiceName, InstanceKey)>,
    /// For each service, the services whose sidecars have it as an upstream.
    pub(super) callers: Callers,
    /// The virtual addresses of the services that have mesh endpoints.
    pub(crate) virtuals: VirtualAddresses,
    /// The indexes that blocking queries wait on.
    pub(crate) indexes: WatchIndexes,
    /// The total size that the instances and checks have in a backup.
    pub(crate) backup_bytes: BackupBytes,
}

pub(crate) type InstanceKey = (NodeName, ServiceId);

impl CatalogTables {
    /// Looks up a node by its name, ignoring case.
    pub fn node(&self, name: &NodeName) -> Option<&Arc<NodeRow>> {
        self.nodes.get(&name.folded())
    }

    /// Looks up a node by its id, ignoring case.
    pub fn node_by_id(&self, id: &str) -> Option<&Arc<NodeRow>> {
        self.node_ids
            .get(&id.to_lowercase())
            .and_then(|name| self.node(name))
    }

    /// Looks up a service instance by its node and id.
    pub fn service(&self, node: &NodeName, id: &ServiceId) -> Option<&Arc<ServiceRow>> {
        self.services.get((Folded(node.as_str()), id.as_str()))
    }

    /// The virtual address of a service that has endpoints in the mesh.
    pub fn virtual_address(&self, service: &ServiceName) -> Option<Ipv4Addr> {
        self.virtuals.address(service)
    }

    pub fn check(&self, node: &NodeName, id: &CheckId) -> Option<&Arc<CheckRow>> {
        self.checks.get((Folded(node.as_str()), id.as_str()))
    }
}

/// Each `load_*` and `unload_*` method changes a row together with its secondary indexes. To
/// replace a node or an instance, unload it first: loading does not remove the old row's index
/// entries.
impl CatalogTables {
    pub(crate) fn load_node(&mut self, row: Arc<NodeRow>) {
        if !row.id.is_empty() {
            self.node_ids
                .insert(row.id.to_lowercase(), row.node.clone());
        }
        self.nodes.insert(row.node.folded(), row);
    }

    pub(crate) fn load_service(&mut self, row: ServiceRow) -> Arc<ServiceRow> {
        let sibling = self.first_instance(&row.service).cloned();
        self.load_service_like(row, sibling.as_deref())
    }

    /// Stores a service instance. To save memory, it reuses the strings that it has in common with
    /// `sibling`, another instance of the same service. Use `load_service` instead if no such
    /// instance is at hand: it looks one up.
    pub(crate) fn load_service_like(
        &mut self,
        mut row: ServiceRow,
        sibling: Option<&ServiceRow>,
    ) -> Arc<ServiceRow> {
        self.share_service(&mut row, sibling);
        let row = Arc::new(row);
        let key = (row.node.folded(), row.id.clone());
        let lower_case_name = row.service.folded();
        if lower_case_name != row.service {
            self.capitalised.insert((lower_case_name, key.clone()));
        }
        self.by_service.insert(&row);
        if let Some(destination) = row.connect_destination() {
            self.virtuals.add_endpoint(&row, &destination);
            self.callers.add(&row, &destination);
            self.by_connect.insert((destination, key));
        }
        self.backup_bytes.add(&row);
        // The caller should have removed any old row of this instance with `unload_service`. If it
        // has not, still subtract the replaced row from `backup_bytes`, the running total of the
        // rows' sizes in a backup.
        let replaced = self.services.insert(&row);
        self.backup_bytes.remove(replaced.as_ref());
        row
    }

    pub(crate) fn load_check(&mut self, mut row: CheckRow) -> Arc<CheckRow> {
        self.share_check(&mut row);
        let row = Arc::new(row);
        self.checks_by_instance.insert(&row);
        let key = (row.node.folded(), row.id.clone());
        if row.status == CheckStatus::Passing {
            self.failing.remove(&key);
        } else {
            self.failing.insert(key);
        }
        self.backup_bytes.add(&row);
        let replaced = self.checks.insert(&row);
        self.backup_bytes.remove(replaced.as_ref());
        row
    }

    /// Makes an instance share the memory of equal strings with its node and with another instance
    /// of its service. There are many rows, and most strings are the same in all instances.
    fn share_service(&self, row: &mut ServiceRow, sibling: Option<&ServiceRow>) {
        if let Some(node) = self.node(&row.node) {
            row.node.share(&node.node);
        }
        if row.service.as_str() == row.id.as_str() {
            // The name and the id are equal, so one string can serve as both.
            row.service = row.id.as_service_name();
        }
        let Some(sibling) = sibling else { return };
        row.service.share(&sibling.service);
        share(&mut row.other.0, &sibling.other.0);
        row.proxy_destination.share(&sibling.proxy_destination);
        share_some(&mut row.tags, sibling.tags.as_ref());
        share_map(&mut row.meta, sibling.meta.as_ref());
    }

    /// Makes a check share the memory of equal strings with its node and its instance.
    fn share_check(&self, row: &mut CheckRow) {
        if let Some(node) = self.node(&row.node) {
            row.node.share(&node.node);
        }
        // An empty `Arc<str>` can still own an allocation. Swap it for the shared default.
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
        self.checks_by_instance.remove(&row);
        Some(row)
    }

    /// Every node, sorted by name.
    pub fn all_nodes(&self) -> impl Iterator<Item = &Arc<NodeRow>> {
        self.nodes.iter().map(|(_, row)| row)
    }

    /// Every check, sorted by node and id.
    pub fn all_checks(&self) -> impl Iterator<Item = &Arc<CheckRow>> {
        self.checks.iter()
    }

    pub fn check_count(&self) -> usize {
        self.checks.len()
    }

    /// The checks that do not pass, each with the name of its node in lower case.
    pub(crate) fn failing_checks(&self) -> impl Iterator<Item = (&NodeName, &Arc<CheckRow>)> {
        self.failing
            .iter()
            .filter_map(|(node, id)| Some((node, self.check(node, id)?)))
    }

    /// The checks on a node that do not pass, sorted by id.
    pub(super) fn failing_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<CheckRow>> {
        // `seconds_of` returns the check id of each `(node, check id)` pair for this node.
        seconds_of(&self.failing, node.folded()).filter_map(|id| self.check(node, id))
    }

    /// Every service instance, sorted by node and id. Like the other methods that take or return a
    /// `ServiceRow`, this says "service" for one instance. `all_instances` has the same rows,
    /// sorted by service name.
    pub fn all_services(&self) -> impl Iterator<Item = &Arc<ServiceRow>> {
        self.services.iter()
    }

    /// Every instance, sorted by service, node and id.
    pub fn all_instances(&self) -> impl Iterator<Item = &Arc<ServiceRow>> {
        self.by_service.iter()
    }

    /// The lowercase name of each service that has instances, with the index of its last change.
    pub fn service_indexes(&self) -> impl Iterator<Item = (&ServiceName, Index)> {
        let services = self.indexes.by_service.iter();
        services.map(|(name, index)| (name, *index))
    }

    /// The instances on a node, sorted by id.
    pub fn services_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        let rows = self.services.starting_at((Folded(node.as_str()), ""));
        let node = node.clone();
        rows.take_while(move |row| Folded(row.node.as_str()) == Folded(node.as_str()))
    }

    /// The node checks and service checks on a node, sorted by id.
    pub fn checks_on(&self, node: &NodeName) -> impl Iterator<Item = &Arc<CheckRow>> + use<'_> {
        let rows = self.checks.starting_at((Folded(node.as_str()), ""));
        let node = node.clone();
        rows.take_while(move |row| Folded(row.node.as_str()) == Folded(node.as_str()))
    }

    /// The checks of one instance, sorted by id. An empty `id` selects the node's own checks.
    pub fn checks_of(
        &self,
        node: &NodeName,
        id: &ServiceId,
    ) -> impl Iterator<Item = &Arc<CheckRow>> + use<'_> {
        let rows = self
            .checks_by_instance
            .starting_at((Folded(node.as_str()), id.as_str(), ""));
        let node = node.clone();
        let id = id.clone();
        rows.take_while(move |row| {
            row.service_id == id && Folded(row.node.as_str()) == Folded(node.as_str())
        })
    }

    /// The checks of a node itself, which belong to no instance.
    fn node_checks(&self, node: &NodeName) -> impl Iterator<Item = &Arc<CheckRow>> + use<'_> {
        self.checks_of(node, &ServiceId::default())
    }

    /// The instances of a service, sorted by node and id.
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

    /// The mesh endpoints of a service, sorted by node and id.
    pub fn endpoints(
        &self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &Arc<ServiceRow>> + use<'_> {
        let keys = seconds_of(&self.by_connect, service.folded());
        keys.filter_map(|(node, id)| self.service(node, id))
    }

    /// Returns the instances of the services in `wanted.services`, along with their sidecar
    /// proxies. If `wanted.has_callers` is true, the result also has the proxies and Connect-native
    /// instances of the services that call them. It is sorted by service, node and id.
    pub(super) fn neighbourhood(&self, wanted: &Neighbourhood) -> Vec<&Arc<ServiceRow>> {
        // The services whose mesh endpoints belong in the result.
        let mut mesh_services: Vec<_> = wanted.services.iter().collect();
        if wanted.has_callers {
            for name in &wanted.services {
                mesh_services.extend(self.callers.of(name));
            }
        }
        mesh_services.order();
        mesh_services.dedup();

        let mut rows: Vec<_> = wanted
            .services
            .iter()
            .flat_map(|name| self.instances(name))
            .collect();
        rows.extend(
            mesh_services
                .into_iter()
                .flat_map(|name| self.endpoints(name)),
        );
        rows.order_by_key(|&row| ByService::key(row));
        rows.dedup_by(|one, other| Arc::ptr_eq(one, other));
        rows
    }

    /// Joins instances with their nodes and checks, as health queries return them. A node's checks
    /// are looked up once for consecutive instances on it, because it may have thousands of both.
    pub fn with_checks<'a>(
        &'a self,
        rows: impl Iterator<Item = &'a Arc<ServiceRow>>,
    ) -> impl Iterator<Item = Instance> {
        // The name and the row of the previous instance's node, whose checks are in `node_checks`.
        let mut last_node: Option<(&NodeName, &Arc<NodeRow>)> = None;
        let mut node_checks: Vec<&Arc<CheckRow>> = Vec::new();
        rows.filter_map(move |service| {
            let node = match last_node {
                Some((name, node)) if *name == service.node => node,
                _ => {
                    let node = self.node(&service.node)?;
                    node_checks.clear();
                    node_checks.extend(self.node_checks(&service.node));
                    last_node = Some((&service.node, node));
                    node
                }
            };
            let service_checks = self.checks_of(&service.node, &service.id);
            let mut checks = SmallVec::with_capacity(node_checks.len() + 1);
            checks.extend(node_checks.iter().copied().chain(service_checks).cloned());
            Some(Instance {
                node: node.clone(),
                service: service.clone(),
                checks,
            })
        })
    }

    /// Joins instances with their nodes and their overall status. A node's status is computed once
    /// for consecutive instances on it.
    pub(super) fn with_status<'a>(
        &'a self,
        rows: impl Iterator<Item = &'a Arc<ServiceRow>>,
    ) -> impl Iterator<Item = InstanceStatus> {
        // The name, the row and the status of the previous instance's node.
        let mut last_node: Option<(&NodeName, &Arc<NodeRow>, CheckStatus)> = None;
        rows.filter_map(move |service| {
            let (node, node_status) = match &last_node {
                Some((name, node, status)) if **name == service.node => (*node, status),
                _ => {
                    let node = self.node(&service.node)?;
                    let status = CheckStatus::of_all(self.node_checks(&service.node));
                    let (_, _, stored_status) = last_node.insert((&service.node, node, status));
                    (node, &*stored_status)
                }
            };
            let service_status = CheckStatus::of_all(self.checks_of(&service.node, &service.id));
            // The greater status is the worse one.
            let status = node_status.clone().max(service_status);
            Some(InstanceStatus {
                node: node.clone(),
                service: service.clone(),
                status,
            })
        })
    }
}
