//! The part of the catalog that one viewer may read, and which of its instances are out of use.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_ordering::CollectOrdered;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::RowFilter;
use tribune_state::catalog::{CatalogTables, CheckRow, SERF_HEALTH, ServiceRow};
use tribune_state::paged_lists::is_sidecar;
use tribune_state::{NodeName, ServiceName};

use super::{is_critical, is_failing};
use crate::facts::Facts;
use crate::viewer::Viewer;

/// Names of nodes and services are in lower case.
pub(super) struct CatalogHealth<'a> {
    pub tables: &'a CatalogTables,
    pub now_ms: u64,
    /// The notable ones. Of a lost node, only the one that says so.
    pub checks: Vec<&'a CheckRow>,
    filter: RowFilter<'a>,
    /// The nodes and instances with a critical check. A node has the empty id.
    critical: SortedSet<(NodeName, &'a str)>,
    failing_nodes: BTreeSet<NodeName>,
    /// A service may be on thousands of lost nodes.
    counted: RefCell<SortedMap<ServiceName, Usable>>,
}

/// So many of a service's instances have no critical check, and neither have their nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usable {
    pub count: usize,
    pub total: usize,
}

impl<'a> CatalogHealth<'a> {
    pub fn new(facts: &'a Facts, viewer: Viewer<'a>) -> CatalogHealth<'a> {
        let filter = viewer.filter();
        let shown = facts.checks.iter().map(|check| &**check);
        let mut checks: Vec<_> = shown.filter(|check| filter.shows_check(check)).collect();
        let lost = checks.iter().filter(|check| is_loss(check));
        let lost = lost.map(|check| check.node.folded()).collect_set();
        checks.retain(|check| is_loss(check) || !lost.contains(&check.node.folded()));
        let critical = checks.iter().filter(|check| is_critical(check));
        let of_nodes = checks
            .iter()
            .filter(|row| row.service_id.is_empty() && is_failing(row));
        CatalogHealth {
            tables: facts.view.catalog(),
            now_ms: facts.now_ms,
            filter,
            critical: critical
                .map(|row| (row.node.folded(), row.service_id.as_str()))
                .collect(),
            failing_nodes: of_nodes.map(|check| check.node.folded()).collect_set(),
            checks,
            counted: RefCell::default(),
        }
    }

    pub fn has_failing_node(&self, check: &CheckRow) -> bool {
        self.failing_nodes.contains(&check.node.folded())
    }

    /// True if neither the instance of this check nor its node has a critical one.
    pub fn is_usable(&self, check: &CheckRow) -> bool {
        let is_out = |id| self.critical.contains(&(check.node.folded(), id));
        !is_out("") && !is_out(check.service_id.as_str())
    }

    /// Without sidecars.
    pub fn instances_on(&self, node: &NodeName) -> impl Iterator<Item = &'a Arc<ServiceRow>> {
        let all = self.tables.services_on(node);
        all.filter(|row| !is_sidecar(row) && self.filter.shows_instance(row))
    }

    pub fn instances(&self, service: &ServiceName) -> Usable {
        let mut counted = self.counted.borrow_mut();
        let count = || self.count(self.tables.instances(service));
        *counted.entry(service.folded()).or_insert_with(count)
    }

    /// The proxies at which the mesh reaches a service.
    pub fn sidecars(&self, service: &ServiceName) -> Usable {
        self.count(self.tables.endpoints(service))
    }

    fn count(&self, rows: impl Iterator<Item = &'a Arc<ServiceRow>>) -> Usable {
        let mut usable = Usable::default();
        for row in rows.filter(|row| self.filter.shows_instance(row)) {
            let is_out = |id| self.critical.contains(&(row.node.folded(), id));
            usable.count += usize::from(!is_out("") && !is_out(row.id.as_str()));
            usable.total += 1;
        }
        usable
    }
}

/// True if the check says that the agent of its node does not answer.
pub(super) fn is_loss(check: &CheckRow) -> bool {
    check.id.as_str() == SERF_HEALTH && check.service_id.is_empty() && is_critical(check)
}
