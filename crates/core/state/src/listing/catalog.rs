//! The lists of the catalog. Few checks fail, so these are collected first. The state of every
//! other instance is then known without a look at its checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;
use tribune_api::address::host_and_port;
use tribune_api::listing::{
    Health, HealthCounts, KnownService, ListedCheck, ListedInstance, ListedNode, ListedService,
    Page,
};
use tribune_ordering::{CollectOrdered, Order};
use tribune_sorted::SortedMap;

use super::search::Search;
use super::sidecars::{Sidecars, is_alias, is_sidecar};
use super::{List, ListQuery, StatusSelection};
use crate::acl::{Resource, Rights, RowFilter};
use crate::catalog::{
    CHECK_STEPS, CatalogTables, CheckRow, CheckStatus, Folded, Instance, NodeRow, ServiceRow,
};
use crate::feed::{Row, TopicRows};
use crate::filter::Budget;
use crate::ids::{NodeName, ServiceName};
use crate::table::{Section, seconds_of, section};

/// The tags of a row, and the instances of a service from which they are taken.
const TAGS_MAX: usize = 8;
const TAGGED_INSTANCES_MAX: usize = 100;
/// Longer tags, names of checks and outputs of problems are cut.
const TEXT_BYTES_MAX: usize = 200;
/// The same for outputs in the list of checks: the default of `check_output_max_size`.
const OUTPUT_BYTES_MAX: usize = 4096;

/// One read under way.
pub(super) struct Listing<'a> {
    tables: &'a CatalogTables,
    query: &'a ListQuery,
    rights: &'a RowFilter<'a>,
    search: Search,
    budget: Budget,
    /// The worst check of each node and instance that has a failing one.
    failing: SortedMap<&'a NodeName, Failing<'a>>,
    /// True if the token may read every node and service.
    shows_all: bool,
}

/// By the id of the instance. The node's own checks have the empty one.
type Failing<'a> = SortedMap<&'a str, &'a CheckRow>;

/// A row that is listed, before the rows are sorted.
struct Found<T> {
    /// True if its name is the searched text. It comes first.
    is_exact: bool,
    health: Health,
    row: T,
}

impl<'a> Listing<'a> {
    pub fn new(tables: &'a CatalogTables, query: &'a ListQuery, rights: &'a RowFilter<'a>) -> Self {
        let mut failing: SortedMap<_, Failing<'a>> = SortedMap::new();
        for (node, row) in tables.failing_checks() {
            let worst = failing
                .entry(node)
                .or_default()
                .entry(row.service_id.as_str())
                .or_insert(row);
            *worst = worse(worst, row);
        }
        let shows_all = rights.shows_whole_catalog();
        let search = Search::new(&query.search);
        let budget = Budget::default();
        Listing {
            tables,
            query,
            rights,
            search,
            budget,
            failing,
            shows_all,
        }
    }

    pub fn services(&self) -> Option<Page<ListedService>> {
        self.page(self.found_services(), |name, status| {
            self.service(name, status)
        })
    }

    /// An instance has the worse of its own state and that of its sidecar. Sidecars keep a row of
    /// their own only if their service has none.
    pub fn folded_services(mut self) -> Option<Page<(ListedService, HealthCounts)>> {
        self.add_failing_sidecars();
        let has_mesh = !self.tables.by_connect.is_empty();
        let found = self
            .found_services()
            .filter(|found| !(has_mesh && self.is_folded(found.row)));
        self.page(found, |name, status| {
            (self.service(name, status), self.count_sidecars(name))
        })
    }

    /// Counts the failing check of each sidecar as one of its instance.
    fn add_failing_sidecars(&mut self) {
        let tables = self.tables;
        let rights = self.rights;
        for (node, failing) in &mut self.failing {
            let rows = failing
                .values()
                .filter_map(|check| Some((&**tables.service(node, &check.service_id)?, *check)));
            // The lowest health is the worst, so this keeps the worst check of each sidecar.
            let sidecars = Sidecars::new(rows.filter(|(row, _)| rights.shows_instance(row)))
                .keep_lowest_by(|check| health(Some(check)));
            if sidecars.is_empty() {
                continue;
            }
            for row in tables.services_on(node) {
                for check in sidecars.of(row) {
                    let worst = failing.entry(row.id.as_str()).or_insert(check);
                    *worst = worse(worst, check);
                }
            }
        }
    }

    fn is_folded(&self, name: &ServiceName) -> bool {
        let has_row = |service| {
            self.tables
                .instances(service)
                .any(|row| !is_sidecar(row) && self.shows(row))
        };
        let mut last_found = None;
        self.tables.instances(name).all(|row| {
            let service = &row.proxy_destination;
            let is_folded = is_sidecar(row) && (last_found == Some(service) || has_row(service));
            last_found = Some(service);
            is_folded
        })
    }

    fn count_sidecars(&self, service: &ServiceName) -> HealthCounts {
        let node = self.query.node.as_ref().map(|node| Folded(node.as_str()));
        let sidecars = self.tables.endpoints(service).filter(|row| {
            is_sidecar(row)
                && node.is_none_or(|node| node == Folded(row.node.as_str()))
                && self.shows(row)
        });
        let mut counts = HealthCounts::default();
        for row in sidecars {
            let of_node = self
                .failing
                .get(&row.node.folded())
                .and_then(|failing| failing.get(""));
            let own = self
                .tables
                .checks_of(&row.node, &row.id)
                .map(|check| &**check);
            let checks = own.chain(of_node.copied()).filter(|check| !is_alias(check));
            counts.add(health(checks.reduce(worse)));
        }
        counts
    }

    fn shows(&self, row: &ServiceRow) -> bool {
        self.shows_all || self.rights.shows_instance(row)
    }

    fn found_services(&self) -> impl Iterator<Item = Found<&'a ServiceName>> {
        let ListQuery { node, service, .. } = self.query;
        let is_whole = node.is_none() && service.is_none() && !self.is_narrowed();
        let services = if is_whole && self.rights.shows_all(Resource::Node) {
            self.all_services()
        } else {
            self.some_services(|row| self.is_searched_service(row))
        };
        services.into_iter().map(|(row, health)| Found {
            is_exact: self.search.is(row.as_str()),
            health,
            row,
        })
    }

    fn is_searched_service(&self, row: &ServiceRow) -> bool {
        self.search
            .accepts([row.service.as_str()].into_iter().chain(tags(row)))
    }

    fn service(&self, name: &ServiceName, status: Health) -> ListedService {
        let instances = || self.listed(Some(name), |row| self.is_searched_service(row));
        let rows: Vec<_> = instances().take(TAGGED_INSTANCES_MAX).collect();
        let all_tags = rows
            .iter()
            .flat_map(|row| tags(row).take(TAGS_MAX))
            .collect_set();
        let find_problem = || {
            instances()
                .filter_map(|row| self.problem_of(row))
                .reduce(worse)
        };
        let problem = if status == Health::Passing {
            None
        } else {
            find_problem()
        };
        ListedService {
            name: rows.first().map_or(name, |row| &row.service).to_string(),
            status,
            instances: self.count(instances()),
            tags: first_tags(all_tags),
            problem: problem.map(|row| self.check(row, TEXT_BYTES_MAX)),
        }
    }

    /// The usual list. It visits the instances only of services that have a failing check.
    fn all_services(&self) -> Vec<(&'a ServiceName, Health)> {
        let mut troubled = BTreeSet::new();
        for (node, failing) in &self.failing {
            let of_node = failing
                .contains_key("")
                .then(|| self.tables.services_on(node));
            let checked = failing
                .keys()
                .filter_map(|id| self.tables.service(node, &(*id).into()));
            let rows = of_node.into_iter().flatten().chain(checked);
            troubled.extend(rows.map(|row| row.service.folded()));
        }
        let mut troubled = troubled.iter().peekable();
        let instances = |name| self.listed(Some(name), |_| true);
        // Rights tell capital letters from small ones, and these names have none.
        let shows = |name: &'a ServiceName| match seconds_of(&self.tables.capitalised, name.clone())
            .next()
        {
            None => self.rights.shows(Resource::Service, name),
            Some(_) => instances(name).next().is_some(),
        };
        let services = self.tables.indexes.service_names().filter_map(|name| {
            let is_troubled = troubled.next_if_eq(&name).is_some();
            let health = || {
                if is_troubled {
                    self.count(instances(name)).overall()
                } else {
                    Health::Passing
                }
            };
            (self.shows_all || shows(name)).then(|| (name, health()))
        });
        services.collect()
    }

    fn some_services(
        &self,
        matches: impl Fn(&ServiceRow) -> bool,
    ) -> Vec<(&'a ServiceName, Health)> {
        let instances: Vec<_> = self.listed(self.query.service.as_ref(), matches).collect();
        let services = instances
            .chunk_by(|one, other| Folded(one.service.as_str()) == Folded(other.service.as_str()))
            .filter_map(|instances| {
                let name = &instances.first()?.service;
                Some((name, self.count(instances.iter().copied()).overall()))
            });
        services.collect()
    }

    fn count(&self, instances: impl Iterator<Item = &'a Arc<ServiceRow>>) -> HealthCounts {
        let mut counts = HealthCounts::default();
        instances.for_each(|row| counts.add(health(self.problem_of(row))));
        counts
    }

    fn is_narrowed(&self) -> bool {
        self.query.filter.is_some() || !self.search.is_empty()
    }

    pub fn instances(&self) -> Option<Page<ListedInstance>> {
        let matches = |row: &ServiceRow| {
            self.search.accepts([row.id.as_str(), row.service.as_str()])
                || self.search.accepts(tags(row))
                || self.search.accepts([self.address(row).as_str()])
        };
        let instances = self.listed(self.query.service.as_ref(), matches);
        let found = instances.map(|row| Found {
            is_exact: self.search.is(row.id.as_str()),
            health: health(self.problem_of(row)),
            row,
        });
        self.page(found, |row, status| ListedInstance {
            node: row.node.to_string(),
            id: row.id.to_string(),
            service: row.service.to_string(),
            address: self.address(row),
            status,
            tags: first_tags(tags(row)),
            problem: self
                .problem_of(row)
                .map(|row| self.check(row, TEXT_BYTES_MAX)),
        })
    }

    pub fn nodes(&self) -> Option<Page<ListedNode>> {
        let only = self.query.node.as_ref().map(NodeName::folded);
        let all = only
            .is_none()
            .then(|| self.tables.nodes.iter())
            .into_iter()
            .flatten();
        let one = only.and_then(|only| self.tables.nodes.get_key_value(&only));
        let rows = all.chain(one).filter(|(_, row)| {
            self.rights.shows(Resource::Node, &row.node)
                && self
                    .search
                    .accepts([row.node.as_str(), &row.id, &row.address])
                && self.passes(row)
        });
        let found = rows.map(|(name, row)| {
            let problem = self
                .failing
                .get(name)
                .and_then(|failing| failing.get(""))
                .copied();
            let is_exact = self.search.is(name.as_str()) || self.search.is(&row.address);
            Found {
                is_exact,
                health: health(problem),
                row: (row, problem),
            }
        });
        self.page(found, |(row, problem), status| {
            self.node(row, status, problem)
        })
    }

    /// With a service, the checks of its instances and of their nodes.
    pub fn checks(&self) -> Option<Page<ListedCheck>> {
        let service = self.query.service.as_ref();
        let only = self.query.node.as_ref().map(NodeName::folded);
        let is_wanted = |node: &NodeName| only.as_ref().is_none_or(|only| only == node);
        let nodes: Option<BTreeSet<_>> = match service {
            Some(service) => {
                let rows = self
                    .tables
                    .instances(service)
                    .filter(|it| self.rights.shows_instance(it));
                Some(
                    rows.map(|row| row.node.folded())
                        .filter(is_wanted)
                        .collect_set(),
                )
            }
            None => only.clone().map(|only| std::iter::once(only).collect_set()),
        };
        let service = service.map(ServiceName::folded);
        let of_service = |row: &CheckRow| {
            let is_own = |service: &ServiceName| row.service_name.folded() == *service;
            row.service_id.is_empty() || service.as_ref().is_none_or(is_own)
        };
        let wants_flapping = self.query.status == Some(StatusSelection::Flapping);
        let skips_passing = nodes.is_none() && self.only_counts_passing();
        let rows = match &nodes {
            Some(nodes) => section(nodes.iter().flat_map(|node| self.tables.checks_on(node))),
            None if skips_passing => section(self.tables.failing_checks().map(|(_, row)| row)),
            None => section(self.tables.checks.iter()),
        };
        let rows = rows.filter(|row| {
            of_service(row)
                && (self.shows_all || self.rights.shows_check(row))
                && (!wants_flapping || row.changes.is_flapping(self.query.now_s))
                && self
                    .search
                    .accepts([row.id.as_str(), &row.name, &row.output])
                && self.passes(row)
        });
        let found = rows.map(|row| Found {
            is_exact: self.search.is(row.id.as_str()),
            health: health(Some(row)),
            row,
        });
        let mut page = self.page(found, |row, _| self.check(row, OUTPUT_BYTES_MAX))?;
        if skips_passing {
            page.counts.passing = self.tables.checks.len() - self.tables.failing.len();
        }
        Some(page)
    }

    /// True if every passing row is counted, and none is listed.
    fn only_counts_passing(&self) -> bool {
        use StatusSelection::{Failing, Only};
        matches!(
            self.query.status,
            Some(Failing | Only(Health::Warning | Health::Critical))
        ) && self.shows_all
            && !self.is_narrowed()
    }

    /// Counts the rows, and keeps the first ones of each rank.
    fn page<T, R: Serialize>(
        &self,
        found: impl Iterator<Item = Found<T>>,
        convert: impl Fn(T, Health) -> R,
    ) -> Option<Page<R>> {
        let mut total = 0;
        let mut counts = HealthCounts::default();
        let mut kept_by_rank: SortedMap<(bool, Health), usize> = SortedMap::new();
        let mut rows = Vec::new();
        for Found {
            is_exact,
            health,
            row,
        } in found
        {
            counts.add(health);
            match self.query.status {
                Some(StatusSelection::Only(only)) if health != only => continue,
                Some(StatusSelection::Failing) if health == Health::Passing => continue,
                _ => total += 1,
            }
            let rank = (!is_exact, health);
            let kept = kept_by_rank.entry(rank).or_default();
            if *kept < self.query.end() {
                *kept += 1;
                rows.push((rank, row));
            }
        }
        rows.order_by_key(|(rank, _)| *rank);
        let first = rows.into_iter().map(|((_, health), row)| (row, health));
        let page = self
            .query
            .page((total, counts), first, |(row, health)| convert(row, health));
        (!self.budget.is_exceeded()).then_some(page)
    }

    /// The instances of one service or of all that are listed, by service, node and id.
    fn listed(
        &self,
        service: Option<&ServiceName>,
        matches: impl Fn(&ServiceRow) -> bool,
    ) -> impl Iterator<Item = &'a Arc<ServiceRow>> {
        let node = self.query.node.as_ref();
        let rows: Section<'a, &'a Arc<ServiceRow>> = match (service, node) {
            (Some(service), _) => section(self.tables.instances(service)),
            (None, Some(node)) => section(self.instances_on(node)),
            (None, None) => self.candidates(),
        };
        let node = node.map(|node| Folded(node.as_str()));
        let rows =
            rows.filter(move |row| node.is_none_or(|name| name == Folded(row.node.as_str())));
        rows.filter(move |row| {
            self.shows_all && !self.is_narrowed()
                || self.rights.shows_instance(row) && matches(row) && self.instance_passes(row)
        })
    }

    /// The instances to visit. If the filter requires certain services, all others are skipped.
    fn candidates(&self) -> Section<'a, &'a Arc<ServiceRow>> {
        let tables = self.tables;
        let filter = self.query.filter.as_ref().filter(|_| self.shows_all);
        let Some(names) = filter.and_then(|filter| filter.possible_values(&["Service", "Service"]))
        else {
            return section(tables.all_instances());
        };
        let names = names
            .into_iter()
            .map(|name| ServiceName::from(name).folded());
        section(
            names
                .collect_set()
                .into_iter()
                .flat_map(|name| tables.instances(&name)),
        )
    }

    /// The instances on a node, by service and id.
    fn instances_on(&self, node: &NodeName) -> Vec<&'a Arc<ServiceRow>> {
        let mut rows = Vec::from_iter(self.tables.services_on(node));
        rows.order_by_key(|&row| Folded(row.service.as_str()));
        rows
    }

    /// Its own check comes first: maintenance of its node must not hide that it fails.
    fn problem_of(&self, ServiceRow { node, id, .. }: &ServiceRow) -> Option<&'a CheckRow> {
        let failing = self.failing.get(&node.folded())?;
        [id.as_str(), ""]
            .into_iter()
            .filter_map(|id| failing.get(id).copied())
            .reduce(worse)
    }

    fn passes(&self, row: &impl Serialize) -> bool {
        self.query
            .filter
            .as_ref()
            .is_none_or(|filter| filter.matches(row, &self.budget))
    }

    fn instance_passes(&self, row: &'a Arc<ServiceRow>) -> bool {
        self.query.filter.is_none()
            || !self.budget.is_exceeded()
                && self.tables.with_checks([row].into_iter()).any(|instance| {
                    let checks = u64::try_from(instance.checks.len()).unwrap_or(u64::MAX);
                    self.budget.spend(checks.saturating_mul(CHECK_STEPS)) && self.passes(&instance)
                })
    }

    fn address(&self, row: &ServiceRow) -> String {
        let of_node = || self.tables.node(&row.node).map_or("", |node| &node.address);
        match (
            if row.address.is_empty() {
                of_node()
            } else {
                &row.address
            },
            row.port,
        ) {
            (host, 0) => host.to_owned(),
            (host, port) => host_and_port(host, port),
        }
    }

    fn node(&self, row: &NodeRow, status: Health, problem: Option<&CheckRow>) -> ListedNode {
        let instances = self.tables.services_on(&row.node);
        ListedNode {
            name: row.node.to_string(),
            id: row.id.clone(),
            address: row.address.clone(),
            status,
            instances: instances.filter(|row| self.shows(row)).count(),
            meta: row.meta.as_ref().map(Into::into).unwrap_or_default(),
            problem: problem.map(|row| self.check(row, TEXT_BYTES_MAX)),
        }
    }

    fn check(&self, row: &CheckRow, output_bytes_max: usize) -> ListedCheck {
        ListedCheck {
            node: row.node.to_string(),
            check_id: row.id.to_string(),
            name: cut(&row.name, TEXT_BYTES_MAX),
            service_id: row.service_id.to_string(),
            service_name: row.service_name.to_string(),
            status: health(Some(row)),
            output: cut(
                if row.output.is_empty() {
                    &row.notes
                } else {
                    &row.output
                },
                output_bytes_max,
            ),
            since: row.changes.since_s(),
            flapping: row.changes.is_flapping(self.query.now_s),
        }
    }
}

/// Counts the instances of every service, by its exact name.
pub(crate) fn health_counts(tables: &CatalogTables) -> BTreeMap<&str, HealthCounts> {
    let query = ListQuery::of(List::Services);
    let rights = RowFilter::new(&Rights::All);
    let listing = Listing::new(tables, &query, &rights);
    let mut all = BTreeMap::<_, HealthCounts>::new();
    for row in tables.services.iter() {
        all.entry(row.service.as_str())
            .or_default()
            .add(health(listing.problem_of(row)));
    }
    all
}

/// Sums up a client agent's copy of a service. None if the filter shows no instance.
pub fn known_service(rows: TopicRows, filter: &RowFilter<'_>, age_ms: u64) -> Option<KnownService> {
    let mut name = None;
    let mut instances = HealthCounts::default();
    for row in Vec::from(rows).iter().filter(|row| row.is_shown(filter)) {
        let Row::Instance(instance) = row else {
            continue;
        };
        name.get_or_insert_with(|| instance.service.service.to_string());
        instances.add(instance_health(instance));
    }
    Some(KnownService {
        name: name?,
        status: instances.overall(),
        instances,
        age_ms,
    })
}

/// By its own checks and its node's.
pub fn instance_health(instance: &Instance) -> Health {
    health(instance.checks.iter().map(|check| &**check).reduce(worse))
}

/// The state of something with this as its worst check. An unknown status is a warning, as in DNS.
fn health(check: Option<&CheckRow>) -> Health {
    match check.map(|row| &row.status) {
        None | Some(CheckStatus::Passing) => Health::Passing,
        Some(CheckStatus::Warning | CheckStatus::Other(_)) => Health::Warning,
        Some(CheckStatus::Critical) => Health::Critical,
    }
}

/// The first one, unless the other is worse.
fn worse<'a>(first: &'a CheckRow, other: &'a CheckRow) -> &'a CheckRow {
    if health(Some(other)) < health(Some(first)) {
        other
    } else {
        first
    }
}

fn tags(row: &ServiceRow) -> impl Iterator<Item = &str> {
    row.tags
        .as_deref()
        .unwrap_or_default()
        .iter()
        .map(String::as_str)
}

fn first_tags<'a>(tags: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    tags.into_iter()
        .take(TAGS_MAX)
        .map(|tag| cut(tag, TEXT_BYTES_MAX))
        .collect()
}

fn cut(text: &str, bytes_max: usize) -> String {
    match text.split_at(text.floor_char_boundary(bytes_max)) {
        (whole, "") => whole.to_owned(),
        (start, _) => format!("{start}…"),
    }
}
