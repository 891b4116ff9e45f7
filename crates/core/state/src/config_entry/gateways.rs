//! How entries change reads of the catalog: a gateway's instances stand in for its services.

use tribune_sorted::SortedSet;

use super::{EntryRow, WILDCARD, kind};
use crate::catalog::{Catalog, CatalogQuery};
use crate::store::Tables;
use crate::{Index, ServiceName, Topic};

/// The kind of the gateways that a query includes, and their service.
fn subject(query: &CatalogQuery) -> Option<(&'static str, &ServiceName)> {
    match &query.what {
        Catalog::Service(read) | Catalog::ServiceStatus(read) if read.connect => {
            Some((kind::TERMINATING, &read.service))
        }
        Catalog::Ingress(read) => Some((kind::INGRESS, &read.service)),
        _ => None,
    }
}

fn candidates<'a>(tables: &'a Tables, kind: &str, service: &ServiceName) -> Vec<&'a EntryRow> {
    let all = tables
        .connect
        .mesh
        .entries
        .list(kind)
        .into_iter()
        .map(|row| &**row);
    all.filter(|row| row.links_to(service.as_str()) || row.links_to(WILDCARD))
        .collect()
}

/// The kind and the names of the gateways in the answer. A wildcard stands for the services in the
/// mesh at an ingress gateway, and for all others at a terminating one.
pub(crate) fn of(tables: &Tables, query: &CatalogQuery) -> Vec<(&'static str, ServiceName)> {
    let Some((kind, service)) = subject(query) else {
        return Vec::new();
    };
    let rows = candidates(tables, kind, service);
    if rows.is_empty() {
        return Vec::new();
    }
    let is_in_mesh = tables.catalog.endpoints(service).next().is_some();
    let fits_wildcard = match kind {
        kind::INGRESS => is_in_mesh,
        _ => {
            !is_in_mesh
                && tables
                    .catalog
                    .instances(service)
                    .any(|row| row.kind.is_empty())
        }
    };
    let rows = rows
        .into_iter()
        .filter(|row| fits_wildcard || row.links_to(service.as_str()));
    rows.map(|row| (kind, row.name.as_str().into())).collect()
}

/// The services whose instances decide which gateways an answer has.
fn dependencies(tables: &Tables, query: &CatalogQuery) -> Option<Vec<ServiceName>> {
    let (kind, service) = subject(query)?;
    let mut names = Vec::new();
    for row in candidates(tables, kind, service) {
        names.push(ServiceName::from(&*row.name).folded());
        names.extend(row.links_to(WILDCARD).then(|| service.folded()));
    }
    Some(names)
}

/// The lowest index of the answer.
pub(crate) fn index(tables: &Tables, query: &CatalogQuery) -> Index {
    let entries = tables.connect.mesh.entries.indexes;
    let catalog = &tables.catalog.indexes;
    match (&query.what, dependencies(tables, query)) {
        (Catalog::VirtualAddress(_), _) => entries.all,
        (what, Some(names)) => {
            let own = match what {
                Catalog::Ingress(read) if !names.is_empty() => catalog.of_connect(&read.service),
                _ => Index(0),
            };
            names
                .iter()
                .map(|name| catalog.of_service(name))
                .fold(entries.gateways.max(own), Index::max)
        }
        (_, None) => Index(0),
    }
}

/// All topics of a query of the catalog.
pub(crate) fn topics(tables: &Tables, query: &CatalogQuery) -> Vec<Topic> {
    let mut topics = query.topics(&tables.catalog);
    if let Some(names) = dependencies(tables, query) {
        topics.push(Topic::Gateways);
        let mut known: SortedSet<Topic> = topics.iter().cloned().collect();
        for topic in names.into_iter().map(Topic::Service) {
            if known.insert(topic.clone()) {
                topics.push(topic);
            }
        }
    }
    topics
}
