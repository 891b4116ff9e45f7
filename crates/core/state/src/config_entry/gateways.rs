//! How configuration entries affect catalog reads. A query for the mesh or ingress endpoints of a
//! service also returns the instances of the gateways that lead to that service.
//!
//! An ingress gateway leads from outside into the mesh. A terminating gateway leads from the mesh
//! to services outside it.

use tribune_sorted::SortedSet;

use super::{EntryRow, WILDCARD, kind};
use crate::catalog::{Catalog, CatalogQuery};
use crate::store::Tables;
use crate::{Index, ServiceName, Topic};

/// Some catalog queries for a service also return gateways: terminating gateways for a Connect
/// query, and ingress gateways for an ingress query. Returns that kind of gateway and the queried
/// service, or `None` for any other query.
fn gateway_kind_and_service(query: &CatalogQuery) -> Option<(&'static str, &ServiceName)> {
    match &query.what {
        Catalog::Service(read) | Catalog::ServiceStatus(read) if read.connect => {
            Some((kind::TERMINATING, &read.service))
        }
        Catalog::Ingress(read) => Some((kind::INGRESS, &read.service)),
        _ => None,
    }
}

/// Returns the gateway entries of one kind that list a service, by name or through a wildcard.
fn candidates<'a>(tables: &'a Tables, kind: &str, service: &ServiceName) -> Vec<&'a EntryRow> {
    let entries = tables
        .connect
        .mesh
        .entries
        .list(kind)
        .into_iter()
        .map(|row| &**row);
    entries
        .filter(|row| row.links_to(service.as_str()) || row.links_to(WILDCARD))
        .collect()
}

/// Returns the kind and name of each gateway that leads to the service that `query` asks for. Only
/// Connect and ingress queries return gateways.
///
/// A gateway can list its services as `*`. For an ingress gateway, that means all services in the
/// mesh. For a terminating gateway, it means all services outside the mesh.
pub(crate) fn of(tables: &Tables, query: &CatalogQuery) -> Vec<(&'static str, ServiceName)> {
    let Some((kind, service)) = gateway_kind_and_service(query) else {
        return Vec::new();
    };
    let rows = candidates(tables, kind, service);
    if rows.is_empty() {
        return Vec::new();
    }
    let fits_wildcard = is_covered_by_wildcard(tables, kind, service);
    let rows = rows
        .into_iter()
        .filter(|row| fits_wildcard || row.links_to(service.as_str()));
    rows.map(|row| (kind, row.name.as_str().into())).collect()
}

/// A gateway's configuration entry can list the wildcard `*` instead of naming services. Returns
/// true if that wildcard applies to `service`. For an ingress gateway, it applies to the services
/// in the mesh. For a terminating gateway, it applies to the ordinary services outside the mesh.
fn is_covered_by_wildcard(tables: &Tables, gateway_kind: &str, service: &ServiceName) -> bool {
    let is_in_mesh = tables.catalog.endpoints(service).next().is_some();
    if gateway_kind == kind::INGRESS {
        return is_in_mesh;
    }
    if is_in_mesh {
        return false;
    }
    // An empty `kind` marks an ordinary service, as opposed to a proxy or a gateway.
    tables
        .catalog
        .instances(service)
        .any(|row| row.kind.is_empty())
}

/// The answer to a Connect or ingress query can include instances of gateways. Returns the names of
/// the services whose changes can affect that part of the answer, or `None` for any other kind of
/// query.
///
/// These are the gateways' own service names. If a gateway is configured for the wildcard `*`, the
/// queried service is included too. Whether the wildcard covers a service depends on whether the
/// service has instances in the mesh, so a change to its instances can add or remove the gateway.
fn dependencies(tables: &Tables, query: &CatalogQuery) -> Option<Vec<ServiceName>> {
    let (kind, service) = gateway_kind_and_service(query)?;
    let mut names = Vec::new();
    for row in candidates(tables, kind, service) {
        names.push(ServiceName::from(&*row.name).folded());
        if row.links_to(WILDCARD) {
            names.push(service.folded());
        }
    }
    Some(names)
}

/// Returns the index of the last change to the configuration entries and gateways that a catalog
/// query depends on. The index that the query reports must be at least this high, so that clients
/// notice those changes.
pub(crate) fn index(tables: &Tables, query: &CatalogQuery) -> Index {
    let entry_indexes = tables.connect.mesh.entries.indexes;
    let catalog_indexes = &tables.catalog.indexes;
    if matches!(query.what, Catalog::VirtualAddress(_)) {
        // This query asks for a service's virtual IP address. Several kinds of configuration entry
        // can cause that address to be assigned, not only those for gateways. So return the index
        // of the last change to any entry.
        return entry_indexes.all;
    }
    let Some(names) = dependencies(tables, query) else {
        return Index(0);
    };

    let mut highest = entry_indexes.gateways;
    // An ingress gateway that is configured for the wildcard `*` leads to a service only if that
    // service is in the mesh. Adding or removing the service's sidecars or Connect-native instances
    // can thus change the answer to an ingress query. So include the index of their last change.
    let may_have_wildcard = !names.is_empty();
    if let Catalog::Ingress(read) = &query.what
        && may_have_wildcard
    {
        highest = highest.max(catalog_indexes.of_connect(&read.service));
    }
    for name in &names {
        highest = highest.max(catalog_indexes.of_service(name));
    }
    highest
}

/// Returns the kinds of change that wake a blocking catalog query, including changes to the
/// gateways that its answer contains.
pub(crate) fn topics(tables: &Tables, query: &CatalogQuery) -> Vec<Topic> {
    let mut topics = query.topics(&tables.catalog);
    if let Some(names) = dependencies(tables, query) {
        topics.push(Topic::Gateways);
        let mut listed: SortedSet<Topic> = topics.iter().cloned().collect();
        for topic in names.into_iter().map(Topic::Service) {
            let is_new = listed.insert(topic.clone());
            if is_new {
                topics.push(topic);
            }
        }
    }
    topics
}
