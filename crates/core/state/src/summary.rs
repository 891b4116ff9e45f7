//! A summary of the state for an overview page: the number of rows in each table, and a limited
//! number of its first rows. Nodes and instances with a failing check are listed first.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_ordering::CollectOrdered;
use tribune_positional::DeserializePositional;

use crate::acl::{Resource, RowFilter};
use crate::catalog::{CatalogTables, Instance, InstanceKey, NodeInfo};
use crate::ids::{Key, NodeName, ServiceId};
use crate::store::Tables;

/// The maximum number of nodes that `Summary` lists for a page that gives an overview of the
/// cluster.
pub const NODES_MAX: usize = 500;
/// The maximum number of service instances that the overview of the state (`Summary`) lists.
pub const INSTANCES_MAX: usize = 1_000;
/// The maximum number of KV keys that the overview of the state (`Summary`) lists.
pub const KEYS_MAX: usize = 500;

/// An overview of the state: the number of rows in each table, and the first rows of each.
#[derive(Clone, Debug, Default, Serialize, DeserializePositional)]
pub struct Summary {
    /// The number of distinct service names. A service with several instances counts once.
    pub services: usize,
    /// The nodes with a failing check, followed by the healthy nodes. Both groups are sorted by
    /// name. Each node includes its node checks, but not its services.
    pub nodes: First<NodeInfo>,
    /// The service instances with a failing check, followed by the healthy instances. Each group is
    /// sorted by service, node and id.
    pub instances: First<Instance>,
    /// The keys in byte order.
    pub keys: First<Key>,
}

/// A list that is cut off after a fixed number of rows for an overview page, together with its full
/// length.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct First<T> {
    /// The total number of rows, including those that are not in `rows`.
    pub total: usize,
    pub rows: Vec<T>,
}

impl<T> Default for First<T> {
    fn default() -> First<T> {
        First {
            total: 0,
            rows: Vec::new(),
        }
    }
}

/// Builds the summary from the rows that `filter` lets the caller see.
pub(crate) fn summary(tables: &Tables, filter: &RowFilter<'_>) -> Summary {
    let catalog = &tables.catalog;
    let kv = &tables.kv;

    // Collect a pair of node name and service id for each failing check. For a node-level check,
    // the service id is empty. The node names in this set are in lower case, so look them up with
    // the keys of `catalog.nodes`, and not with the name in a node's row, which keeps its original
    // case.
    let failing: BTreeSet<InstanceKey> = catalog
        .failing_checks()
        .map(|(node, row)| (node.clone(), row.service_id.clone()))
        .collect_set();
    let node_fails = |name: &NodeName| failing.contains(&(name.clone(), ServiceId::default()));
    let instance_fails = |key: &InstanceKey| {
        let (node_name, _) = key;
        failing.contains(key) || node_fails(node_name)
    };

    let visible_nodes = failing_first(|| catalog.nodes.iter(), |(name, _)| node_fails(name))
        .map(|(_, row)| row)
        .filter(|row| filter.shows(Resource::Node, &row.node));
    let nodes = visible_nodes.take(NODES_MAX).map(|node| NodeInfo {
        node: node.clone(),
        services: Vec::new(),
        checks: catalog
            .checks_of(&node.node, &ServiceId::default())
            .cloned()
            .collect(),
    });

    let first_services = failing_first(
        || catalog.by_service.iter(),
        |row| instance_fails(&(row.node.folded(), row.id.clone())),
    )
    .filter(|row| filter.shows_instance(row))
    .take(INSTANCES_MAX);
    let instances = catalog.with_checks(first_services);

    let visible_keys = || {
        kv.scan(&Key::default())
            .filter(|row| filter.shows(Resource::Key, row.key()))
    };
    let keys = visible_keys()
        .take(KEYS_MAX)
        .map(|row| Key::from(row.key()));

    let mut summary = Summary {
        services: catalog.indexes.service_count(),
        nodes: First {
            total: catalog.nodes.len(),
            rows: nodes.collect(),
        },
        instances: First {
            total: catalog.services.len(),
            rows: instances.collect(),
        },
        keys: First {
            total: kv.len(),
            rows: keys.collect(),
        },
    };

    // The totals must not count rows that the caller may not see.
    if !filter.shows_all(Resource::Key) {
        summary.keys.total = visible_keys().count();
    }
    if !filter.shows_whole_catalog() {
        count_visible_catalog(&mut summary, catalog, filter);
    }
    summary
}

/// Sets the totals of instances, services and nodes to the numbers that the caller may see.
fn count_visible_catalog(summary: &mut Summary, catalog: &CatalogTables, filter: &RowFilter<'_>) {
    let visible_instances = || {
        catalog
            .all_services()
            .filter(|row| filter.shows_instance(row))
    };
    summary.instances.total = visible_instances().count();
    let lowercase_service_names = visible_instances().map(|row| row.service.folded());
    summary.services = lowercase_service_names.collect_set().len();
    summary.nodes.total = catalog
        .all_nodes()
        .filter(|row| filter.shows(Resource::Node, &row.node))
        .count();
}

/// Yields the rows for which `fails` returns true, and then all other rows. `rows` is called twice,
/// once for each group.
fn failing_first<I: Iterator>(
    rows: impl Fn() -> I,
    fails: impl Fn(&I::Item) -> bool + Copy,
) -> impl Iterator<Item = I::Item> {
    rows()
        .filter(fails)
        .chain(rows().filter(move |row| !fails(row)))
}
