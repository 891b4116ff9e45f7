//! Answers catalog queries. An answer joins nodes, instances and checks, and can be much larger
//! than the state, so each read has a budget for its work. `body` computes the rows, through a
//! `Reader`. Indexes are found without the rows, because blocking queries often need nothing else:
//!
//! - `answer_index` is the index of the last change to the rows. A blocking query reports it.
//! - `index_without_wait` can replace that index for two kinds of query.
//! - `ReadIndexes::change`, from `indexes`, is not reported. It decides when a blocking query
//!   wakes.
//!
//! Source: Consul 2.1 documentation, "Blocking queries"; transcripts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::Serialize;
use tribune_ordering::CollectOrdered;

use super::eligibility::has_tag;
use super::query::{
    Catalog, CatalogBody, CatalogQuery, Instance, InstanceStatus, NodeInfo, STATE_ANY, ServiceRead,
};
use super::rows::{CheckRow, CheckStatus, NodeRow, ServiceRow};
use super::tables::CatalogTables;
use crate::acl::{Permissions, Resource, RowFilter};
use crate::config_entry::gateways;
use crate::coordinate::{CoordinateTables, sort_near};
use crate::filter::Budget;
use crate::ids::{Index, NodeName, ServiceName};
use crate::query::ReadIndexes;
use crate::store::Tables;
use crate::table::section;

/// Each read has a budget of about 16 million steps of work (`FILTER_STEPS_MAX`), which it spends
/// on filtering rows and on building its answer. Returning one check of an instance costs this many
/// steps, so an answer can have at most two million checks.
///
/// The limit is needed because every instance repeats the checks of its node, so an answer can be
/// much larger than the catalog itself.
pub(crate) const CHECK_STEPS: u64 = 8;

/// The lowest index that `index_without_wait` takes from a table, even if the table has not been
/// written yet.
const REPORTED_INDEX_MIN: Index = Index(1);

/// Computes the rows that answer a catalog query. The answer's blocking-query index is computed
/// separately, by `indexes`.
pub(crate) fn body(
    tables: &Tables,
    query: &CatalogQuery,
    permissions: &RowFilter<'_>,
) -> CatalogBody {
    let reader = Reader {
        tables: &tables.catalog,
        coordinates: &tables.coordinates,
        gateways: gateways::of(tables, query),
        query,
        permissions,
        budget: Budget::default(),
    };
    let found = reader.body();
    if reader.budget.is_exceeded() {
        CatalogBody::TooCostly
    } else {
        found
    }
}

/// Answers a catalog query without the catalog's tables. A client agent uses this to answer from
/// the rows that it has cached: the instances of the queried service, or all nodes. The rows must
/// already be limited to what the caller may read.
///
/// Returns `None` if the query needs any other rows.
pub(crate) fn body_of_rows<'a>(
    query: &CatalogQuery,
    instances: impl Iterator<Item = &'a Instance>,
    nodes: impl Iterator<Item = &'a Arc<NodeRow>>,
) -> Option<CatalogBody> {
    let reader = Reader {
        tables: &CatalogTables::default(),
        coordinates: &CoordinateTables::default(),
        gateways: Vec::new(),
        query,
        permissions: &RowFilter::new(&Permissions::All),
        budget: Budget::default(),
    };
    let found = match &query.what {
        Catalog::Nodes => CatalogBody::Nodes(reader.nodes(nodes)),
        Catalog::Service(read) => {
            let matching = reader.keep_meta_and_filter(instances.cloned());
            CatalogBody::Instances(reader.keep_tags_and_health(read, matching))
        }
        Catalog::ServiceStatus(read) => {
            let rows =
                instances.filter(|row| reader.has_tags_within_budget(&row.service, &read.tags));
            CatalogBody::InstanceStatuses(
                reader.keep_matching_statuses(read, rows.map(Instance::status)),
            )
        }
        _ => return None,
    };
    if reader.budget.is_exceeded() {
        return Some(CatalogBody::TooCostly);
    }
    Some(found)
}

/// Returns two indexes for a catalog query, without computing its answer. `answer` is the index to
/// report to the client. A blocking query returns once `change` is above the index that its client
/// has sent.
pub(crate) fn indexes(tables: &CatalogTables, query: &CatalogQuery) -> ReadIndexes {
    let answer = answer_index(tables, query);
    let change = match &query.what {
        // As in Consul, the index reported for a service's checks normally rises when any check in
        // the catalog changes. A blocking query should wake only once the service's own index has
        // risen too. The lower of the two is above the client's index only if both are.
        //
        // Source: Consul's behaviour, as recorded in transcripts/agent/alias, random/catalog1.
        Catalog::ServiceChecks(service) => answer.min(tables.indexes.of_service(service)),
        _ => answer,
    };
    ReadIndexes { answer, change }
}

/// Returns the index to report for a query that does not block. This is normally `index`. For the
/// list of services and for checks by state, Consul reports an index that ignores changes to nodes,
/// so this function does the same.
///
/// Source: Consul's behaviour, as recorded in transcripts/random/catalog2, random/catalog3,
/// random/catalog8.
pub(crate) fn index_without_wait(
    tables: &CatalogTables,
    query: &CatalogQuery,
    index: Index,
) -> Index {
    match &query.what {
        Catalog::Services if query.node_meta.is_empty() => {
            tables.indexes.all.services.max(REPORTED_INDEX_MIN)
        }
        Catalog::State(_) => tables.indexes.all.checks.max(REPORTED_INDEX_MIN),
        _ => index,
    }
}

/// Returns the index that a query reports, as far as it depends on the catalog's tables. It is at
/// least that of the last change to the query's rows, and for some queries also rises when other
/// rows change.
fn answer_index(tables: &CatalogTables, query: &CatalogQuery) -> Index {
    let indexes = &tables.indexes;
    let with_nodes = |index: Index| {
        if query.reads_nodes() {
            index.max(indexes.all.nodes)
        } else {
            index
        }
    };
    match &query.what {
        Catalog::Nodes => indexes.all.nodes,
        Catalog::Node(name) => indexes.of_node(name),
        Catalog::Services => with_nodes(indexes.all.services),
        Catalog::Service(read) | Catalog::ServiceStatus(read) if read.connect => {
            indexes.of_connect(&read.service)
        }
        Catalog::Service(read) | Catalog::ServiceStatus(read) => indexes.of_service(&read.service),
        Catalog::VirtualAddress(service) => indexes.of_connect(service),
        Catalog::Address(_) => indexes.all.nodes.max(indexes.all.services),
        // This query filters checks by node metadata, so a change to a node can change the answer.
        // Such a change raises the service's index, but not that of the checks table. So report the
        // service's index.
        Catalog::ServiceChecks(service) if query.reads_nodes() => {
            indexes.of_service_checks(service)
        }
        Catalog::ServiceChecks(_) | Catalog::NodeChecks(_) => indexes.all.checks,
        Catalog::State(_) => with_nodes(indexes.all.checks),
        Catalog::NodeInfos
        | Catalog::NodeInfo(_)
        | Catalog::Dump
        | Catalog::Neighbourhood(_)
        | Catalog::Census => indexes
            .all
            .nodes
            .max(indexes.all.services)
            .max(indexes.all.checks),
        // The index of an ingress query depends on configuration entries, so `gateways::index`
        // computes it. The caller takes the higher of that index and this one, so 0 has no effect.
        Catalog::Ingress(_) | Catalog::Nothing => Index(0),
    }
}

/// The context of one catalog read: the tables, the caller's permissions, and how much more work
/// the read may do.
///
/// Instances are returned in one of two forms: with their checks (`service`), or with one overall
/// status (`service_statuses`). Both are filtered by ACL permissions, tags, health, node metadata
/// and the query's filter. The `readable_*` methods start from the tables and apply the ACLs. The
/// `keep_*` methods take rows that are already joined, so that `body_of_rows` can reuse them.
struct Reader<'a> {
    tables: &'a CatalogTables,
    coordinates: &'a CoordinateTables,
    /// The kind and service name of each gateway that serves the queried service. These are ingress
    /// gateways for an ingress query, and terminating gateways for a query for mesh endpoints.
    gateways: Vec<(&'static str, ServiceName)>,
    query: &'a CatalogQuery,
    /// Decides which rows the caller may read, and remembers whether it has hidden any.
    permissions: &'a RowFilter<'a>,
    /// The number of steps that the read may still spend on filtering rows. If they run out, the
    /// query fails as too costly.
    budget: Budget,
}

impl Reader<'_> {
    fn body(&self) -> CatalogBody {
        match &self.query.what {
            Catalog::Nodes => CatalogBody::Nodes(self.nodes(self.tables.all_nodes())),
            Catalog::Node(name) => CatalogBody::Node(self.node(name)),
            Catalog::Services => CatalogBody::Services(self.service_tags()),
            Catalog::Service(read) => CatalogBody::Instances(self.service(read)),
            Catalog::ServiceStatus(read) => {
                CatalogBody::InstanceStatuses(self.service_statuses(read))
            }
            Catalog::Census => {
                let nodes = self.tables.all_nodes();
                CatalogBody::NodeInfos(nodes.map(|node| self.census(&node.node)).collect())
            }
            Catalog::NodeChecks(name) => {
                CatalogBody::Checks(self.checks(self.tables.checks_on(name)))
            }
            Catalog::ServiceChecks(service) => CatalogBody::Checks(self.service_checks(service)),
            Catalog::State(state) => CatalogBody::Checks(self.checks_in(state)),
            Catalog::NodeInfos => CatalogBody::NodeInfos(self.node_infos(self.tables.all_nodes())),
            Catalog::NodeInfo(name) => {
                CatalogBody::NodeInfos(self.node_infos(self.tables.node(name).into_iter()))
            }
            Catalog::Dump => {
                CatalogBody::Instances(self.readable_instances(self.tables.all_instances()))
            }
            // A neighbourhood is a selection of services, with their sidecar proxies.
            Catalog::Neighbourhood(wanted) => {
                let rows = self.tables.neighbourhood(wanted);
                CatalogBody::Instances(self.readable_instances(rows.into_iter()))
            }
            Catalog::Ingress(read) => CatalogBody::Instances(self.ingress_gateways(read)),
            // The query is for data that does not exist here, such as another cluster's services.
            Catalog::Nothing => CatalogBody::Instances(Vec::new()),
            Catalog::Address(address) => CatalogBody::Node(self.at_address(*address)),
            Catalog::VirtualAddress(service) => CatalogBody::Address(self.virtual_address(service)),
        }
    }

    /// Returns the instances of the ingress gateways that route traffic to the queried service.
    fn ingress_gateways(&self, read: &ServiceRead) -> Vec<Instance> {
        if !self.permissions.shows(Resource::Service, &read.service) {
            return Vec::new();
        }
        let no_other_rows = Vec::new();
        let gateways = self.readable_instances(self.with_gateways(no_other_rows));
        self.keep_tags_and_health(read, gateways)
    }

    fn virtual_address(&self, service: &ServiceName) -> Option<IpAddr> {
        if !self.permissions.shows(Resource::Service, service) {
            return None;
        }
        self.tables.virtual_address(service).map(IpAddr::V4)
    }

    /// Returns the instances that accept mesh traffic for the queried service, including gateways.
    fn endpoints(&self, read: &ServiceRead) -> std::vec::IntoIter<&Arc<ServiceRow>> {
        self.with_gateways(self.tables.endpoints(&read.service).collect())
    }

    /// Appends the instances of the gateways that serve the queried service to `rows`.
    fn with_gateways<'a>(
        &'a self,
        mut rows: Vec<&'a Arc<ServiceRow>>,
    ) -> std::vec::IntoIter<&'a Arc<ServiceRow>> {
        for (kind, name) in &self.gateways {
            rows.extend(self.tables.instances(name).filter(|row| row.kind == *kind));
        }
        rows.into_iter()
    }

    /// True if the read asks for the mesh endpoints of a service that the caller may not read.
    fn hides_mesh(&self, read: &ServiceRead) -> bool {
        read.connect && !self.permissions.shows(Resource::Service, &read.service)
    }

    /// True if the caller may read this node.
    fn shows_node(&self, row: &NodeRow) -> bool {
        self.permissions.shows(Resource::Node, &row.node)
    }

    /// Returns a node's instances and checks for the query `Catalog::Census`, which only counts
    /// them, and so needs few of their fields. The rows are not filtered by the caller's ACL
    /// permissions, because the query as a whole requires `operator:read`.
    fn census(&self, node: &NodeName) -> NodeInfo {
        let services = self.tables.services_on(node).map(|row| {
            Arc::new(ServiceRow {
                id: row.id.clone(),
                service: row.service.clone(),
                kind: row.kind.clone(),
                connect_native: row.connect_native,
                ..ServiceRow::default()
            })
        });
        let checks = self.tables.checks_on(node).map(|row| {
            Arc::new(CheckRow {
                service_id: row.service_id.clone(),
                status: row.status.clone(),
                ..CheckRow::default()
            })
        });
        NodeInfo {
            // `NodeInfo` requires a node row. The caller of this query only counts the nodes and
            // reads none of their fields, so a blank row is enough.
            node: Arc::default(),
            services: services.collect(),
            checks: checks.collect(),
        }
    }

    fn nodes<'a>(&self, rows: impl Iterator<Item = &'a Arc<NodeRow>>) -> Vec<Arc<NodeRow>> {
        let rows = rows.filter(|row| self.shows_node(row) && has_meta(row, &self.query.node_meta));
        let mut rows: Vec<_> = rows
            .filter(|row| self.passes_filter(row))
            .cloned()
            .collect();
        self.sort_by_distance(&mut rows, |row| &row.node);
        rows
    }

    fn node(&self, name: &NodeName) -> Option<(Arc<NodeRow>, Vec<Arc<ServiceRow>>)> {
        let node = self
            .tables
            .node(name)
            .filter(|row| self.shows_node(row))?
            .clone();
        let rows = self
            .tables
            .services_on(name)
            .filter(|row| self.permissions.shows_instance(row));
        let rows = rows.filter(|row| self.passes_filter(row));
        Some((node, rows.cloned().collect()))
    }

    /// Returns each service name with the distinct tags of its matching instances.
    fn service_tags(&self) -> BTreeMap<ServiceName, Vec<String>> {
        let mut services: BTreeMap<ServiceName, Vec<String>> = BTreeMap::new();
        let mut seen: BTreeSet<(&ServiceName, &String)> = BTreeSet::new();
        for row in self.tables.all_services() {
            let is_included = self.permissions.shows_instance(row)
                && self.matches_node_meta(&row.node)
                && self.instance_passes_filter(row);
            if !is_included {
                continue;
            }
            let tags = services.entry(row.service.clone()).or_default();
            for tag in row.tags.as_deref().unwrap_or_default() {
                let is_new = seen.insert((&row.service, tag));
                if is_new {
                    tags.push(tag.clone());
                }
            }
        }
        services
    }

    /// Returns the instances of a service, or its mesh endpoints if `read.connect` is set.
    fn service(&self, read: &ServiceRead) -> Vec<Instance> {
        if self.hides_mesh(read) {
            return Vec::new();
        }
        let found = if read.connect {
            self.readable_instances(self.endpoints(read))
        } else {
            self.readable_instances(self.tables.instances(&read.service))
        };
        self.keep_tags_and_health(read, found)
    }

    /// Like `service`, but gives each instance one overall status instead of its list of checks.
    fn service_statuses(&self, read: &ServiceRead) -> Vec<InstanceStatus> {
        if self.hides_mesh(read) {
            return Vec::new();
        }
        if read.connect {
            self.readable_statuses(read, self.endpoints(read))
        } else {
            self.readable_statuses(read, self.tables.instances(&read.service))
        }
    }

    /// Keeps the instances that have the requested tags and health, and sorts them. An instance is
    /// failing if one of its checks is not passing, so a warning counts too.
    fn keep_tags_and_health(&self, read: &ServiceRead, mut found: Vec<Instance>) -> Vec<Instance> {
        found.retain(|instance| {
            self.has_tags_within_budget(&instance.service, &read.tags)
                && (!read.passing || !instance.is_failing())
        });
        self.sort_by_distance(&mut found, |instance| &instance.node.node);
        found
    }

    /// Joins service rows with their nodes and checks. Keeps those that the caller may read and
    /// that match the query.
    fn readable_instances<'a>(
        &'a self,
        rows: impl Iterator<Item = &'a Arc<ServiceRow>>,
    ) -> Vec<Instance> {
        let rows = rows.filter(|row| self.permissions.shows_instance(row));
        self.keep_meta_and_filter(self.tables.with_checks(rows))
    }

    /// Keeps the instances that match the query's node metadata and filter. Stops early if the read
    /// exceeds its limit on work.
    fn keep_meta_and_filter(&self, found: impl Iterator<Item = Instance>) -> Vec<Instance> {
        let found = found.take_while(|instance| {
            let checks = u64::try_from(instance.checks.len()).unwrap_or(u64::MAX);
            self.budget.spend(checks.saturating_mul(CHECK_STEPS))
        });
        let found = found.filter(|instance| has_meta(&instance.node, &self.query.node_meta));
        found
            .filter(|instance| self.passes_filter(instance))
            .collect()
    }

    /// Joins service rows with their nodes and overall statuses. Keeps those that the caller may
    /// read and that match the query.
    fn readable_statuses<'a>(
        &'a self,
        read: &ServiceRead,
        rows: impl Iterator<Item = &'a Arc<ServiceRow>>,
    ) -> Vec<InstanceStatus> {
        let rows = rows.filter(|row| {
            self.permissions.shows_instance(row) && self.has_tags_within_budget(row, &read.tags)
        });
        self.keep_matching_statuses(read, self.tables.with_status(rows))
    }

    /// Keeps the instances that match the requested health, node metadata and filter, and sorts
    /// them.
    fn keep_matching_statuses(
        &self,
        read: &ServiceRead,
        found: impl Iterator<Item = InstanceStatus>,
    ) -> Vec<InstanceStatus> {
        let found =
            found.filter(|instance| !read.passing || instance.status == CheckStatus::Passing);
        let found = found.filter(|instance| has_meta(&instance.node, &self.query.node_meta));
        let mut found: Vec<InstanceStatus> = found
            .filter(|instance| self.passes_filter(instance))
            .collect();
        self.sort_by_distance(&mut found, |instance| &instance.node.node);
        found
    }

    /// Finds the first node that has this IP address, and returns it with an empty list of
    /// instances. If there is none, finds the first service instance that has the address, and
    /// returns its node and a list with just that instance. Rows that the caller may not read are
    /// skipped.
    fn at_address(&self, address: IpAddr) -> Option<(Arc<NodeRow>, Vec<Arc<ServiceRow>>)> {
        let printed = address.to_string();
        // An IPv4 address has only one spelling, and comparing strings is faster than parsing them.
        let is_address = |text: &str| match address {
            IpAddr::V4(_) => text == printed,
            IpAddr::V6(_) => text.contains(':') && text.parse() == Ok(address),
        };
        if let Some(node) = self
            .tables
            .all_nodes()
            .find(|node| is_address(&node.address) && self.shows_node(node))
        {
            return Some((node.clone(), Vec::new()));
        }
        let service = self.tables.all_services().find(|service| {
            is_address(&service.address) && self.permissions.shows_instance(service)
        })?;
        Some((
            self.tables.node(&service.node)?.clone(),
            vec![service.clone()],
        ))
    }

    fn checks<'a>(&self, rows: impl Iterator<Item = &'a Arc<CheckRow>>) -> Vec<Arc<CheckRow>> {
        let rows = rows.filter(|row| self.permissions.shows_check(row) && self.passes_filter(row));
        let mut rows: Vec<_> = rows.cloned().collect();
        self.sort_by_distance(&mut rows, |row| &row.node);
        rows
    }

    /// Returns the checks in a state. Most checks pass, so the read visits only the index of
    /// failing checks unless the state includes passing ones.
    fn checks_in(&self, state: &str) -> Vec<Arc<CheckRow>> {
        let includes_passing =
            state == STATE_ANY || state.eq_ignore_ascii_case(CheckStatus::Passing.as_str());
        let tables = self.tables;
        let nodes = self.nodes_of_filter();
        // `section` boxes the four iterators, so that they have the same type.
        let rows = match (&nodes, includes_passing) {
            (Some(nodes), true) => section(nodes.iter().flat_map(|node| tables.checks_on(node))),
            (Some(nodes), false) => section(nodes.iter().flat_map(|node| tables.failing_on(node))),
            (None, true) => section(tables.all_checks()),
            (None, false) => section(tables.failing_checks().map(|(_, row)| row)),
        };
        let rows = rows.filter(|row| is_in_state(row, state) && self.matches_node_meta(&row.node));
        self.checks(rows)
    }

    /// If the filter can match only the checks of certain nodes, returns their lowercase names, so
    /// that the query need not read all checks.
    fn nodes_of_filter(&self) -> Option<BTreeSet<NodeName>> {
        let filter = self.query.filter.as_ref()?;
        // The answer tells the client whether ACLs have hidden any check that the query read.
        // Suppose that the query read only the nodes that the filter names. A client could then put
        // a guessed name in the filter, and learn whether such a hidden node exists.
        if !self.permissions.shows_whole_catalog() {
            return None;
        }
        let names = filter.possible_values(&["Node"])?;
        let nodes = names.into_iter().map(|name| NodeName::from(name).folded());
        Some(nodes.collect_set())
    }

    fn service_checks(&self, service: &ServiceName) -> Vec<Arc<CheckRow>> {
        let rows = self
            .tables
            .instances(service)
            .filter(|row| self.matches_node_meta(&row.node));
        let mut checks: Vec<_> = rows
            .flat_map(|row| self.tables.checks_of(&row.node, &row.id))
            .collect();
        checks.sort_by_cached_key(|check| (check.node.folded(), check.id.clone()));
        self.checks(checks.into_iter())
    }

    fn node_infos<'a>(&self, nodes: impl Iterator<Item = &'a Arc<NodeRow>>) -> Vec<NodeInfo> {
        nodes
            .filter(|node| self.shows_node(node))
            .map(|node| self.node_info(node))
            .filter(|info| self.passes_filter(info))
            .collect()
    }

    fn node_info(&self, node: &Arc<NodeRow>) -> NodeInfo {
        let services = self.tables.services_on(&node.node);
        let checks = self.tables.checks_on(&node.node);
        NodeInfo {
            node: node.clone(),
            services: services
                .filter(|row| self.permissions.shows_instance(row))
                .cloned()
                .collect(),
            checks: checks
                .filter(|row| self.permissions.shows_check(row))
                .cloned()
                .collect(),
        }
    }

    /// True if the instance has every wanted tag. Each comparison of two tags counts towards the
    /// read's limit on work.
    fn has_tags_within_budget(&self, service: &ServiceRow, wanted: &[String]) -> bool {
        let tag_count = service.tags.as_ref().map_or(0, |tags| tags.len());
        let steps = u64::try_from(tag_count).unwrap_or(u64::MAX);
        wanted
            .iter()
            .all(|tag| self.budget.spend(steps) && has_tag(service, tag))
    }

    fn passes_filter(&self, row: &impl Serialize) -> bool {
        self.query
            .filter
            .as_ref()
            .is_none_or(|filter| filter.matches(row, &self.budget))
    }

    fn matches_node_meta(&self, node: &NodeName) -> bool {
        let meta = &self.query.node_meta;
        meta.is_empty()
            || self
                .tables
                .node(node)
                .is_some_and(|node| has_meta(node, meta))
    }

    /// True if an instance, joined with its node, passes the query's filter.
    fn instance_passes_filter(&self, service: &ServiceRow) -> bool {
        if self.query.filter.is_none() {
            return true;
        }
        let node = self.tables.node(&service.node);
        node.is_some_and(|node| self.passes_filter(&WithoutChecks { node, service }))
    }

    /// Sorts rows by round-trip time from the node `near`, if the query names one.
    fn sort_by_distance<T>(&self, rows: &mut [T], node_of: fn(&T) -> &NodeName) {
        if let Some(from) = &self.query.near {
            sort_near(self.coordinates, from, rows, node_of);
        }
    }
}

/// A borrowed [`Instance`] without checks, for filters that do not use them.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WithoutChecks<'a> {
    node: &'a NodeRow,
    service: &'a ServiceRow,
}

/// True if the check is in this state. The name of a status is compared ignoring case.
fn is_in_state(row: &CheckRow, state: &str) -> bool {
    state == STATE_ANY || row.status.as_str().eq_ignore_ascii_case(state)
}

fn has_meta(node: &NodeRow, wanted: &BTreeMap<String, String>) -> bool {
    wanted.iter().all(|(key, value)| {
        node.meta.as_ref().and_then(|meta| meta.get(key)) == Some(value.as_str())
    })
}
