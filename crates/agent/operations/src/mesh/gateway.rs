//! Finds the services that an ingress or terminating gateway links to.

use std::sync::Arc;

use tribune_http_api::HttpError;
use tribune_mesh_model::{EntryRow, EntryTables, ProxyKind, WILDCARD, kind};
use tribune_mesh_rules::gateway::{self, GatewayService};
use tribune_state::Rights;
use tribune_state::acl::Resource;
use tribune_state::catalog::Instance;

fn gateway_entry<'a>(rows: &'a [Arc<EntryRow>], name: &str) -> Option<&'a Arc<EntryRow>> {
    rows.iter()
        .find(|row| kind::GATEWAYS.contains(&&*row.kind) && row.name.eq_ignore_ascii_case(name))
}

/// True if the services of a gateway depend on the catalog.
pub fn has_wildcard(rows: &[Arc<EntryRow>], gateway: &str) -> bool {
    gateway_entry(rows, gateway).is_some_and(|row| row.links_to(WILDCARD))
}

/// The services of a gateway that the caller may read. `rows` are all entries, only a wildcard
/// needs the `catalog`, and `take` gets the memory of each service.
pub fn linked_services(
    rights: &Rights,
    rows: &[Arc<EntryRow>],
    catalog: &[Instance],
    gateway: &str,
    take: &mut dyn FnMut(usize) -> Result<(), HttpError>,
) -> Result<Vec<GatewayService>, HttpError> {
    let Some(row) = gateway_entry(rows, gateway) else {
        return Ok(Vec::new());
    };
    let mut wildcard = Vec::new();
    if let Some(kind) = ProxyKind::of(&row.kind).filter(|_| row.links_to(WILDCARD)) {
        wildcard = gateway::wildcard_services(kind, catalog);
    }
    let mut links = gateway::services(&EntryTables::of(rows), row, &wildcard, take)?;
    links.retain(|link| rights.allows(Resource::Service.read(&link.service.name)));
    Ok(links)
}
