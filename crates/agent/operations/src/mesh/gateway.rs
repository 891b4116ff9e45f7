//! Finds the services that an ingress or terminating gateway links to.

use std::sync::Arc;

use tribune_http_api::HttpError;
use tribune_mesh_model::{EntryRow, EntryTables, ProxyKind, WILDCARD, kind};
use tribune_mesh_rules::gateway::{self, GatewayService};
use tribune_state::Permissions;
use tribune_state::acl::Resource;
use tribune_state::catalog::Instance;

fn gateway_entry<'a>(rows: &'a [Arc<EntryRow>], name: &str) -> Option<&'a Arc<EntryRow>> {
    rows.iter()
        .find(|row| kind::GATEWAYS.contains(&&*row.kind) && row.name.eq_ignore_ascii_case(name))
}

/// Returns true if a gateway links to the wildcard, so that its services depend on the catalog.
pub fn has_wildcard(rows: &[Arc<EntryRow>], gateway: &str) -> bool {
    gateway_entry(rows, gateway).is_some_and(|row| row.links_to(WILDCARD))
}

/// Returns the services that a gateway links to and that the caller may read.
///
/// `rows` must contain all configuration entries. `catalog` is used only if the gateway has a
/// wildcard. `reserve` is called with the bytes that each service needs, and may refuse them.
pub fn linked_services(
    permissions: &Permissions,
    rows: &[Arc<EntryRow>],
    catalog: &[Instance],
    gateway: &str,
    reserve: &mut dyn FnMut(usize) -> Result<(), HttpError>,
) -> Result<Vec<GatewayService>, HttpError> {
    let Some(row) = gateway_entry(rows, gateway) else {
        return Ok(Vec::new());
    };
    let wildcard = match ProxyKind::of(&row.kind) {
        Some(kind) if row.links_to(WILDCARD) => gateway::wildcard_services(kind, catalog),
        _ => Vec::new(),
    };
    let mut links = gateway::services(&EntryTables::of(rows), row, &wildcard, reserve)?;
    links.retain(|link| permissions.allows(Resource::Service.read(&link.service.name)));
    Ok(links)
}
