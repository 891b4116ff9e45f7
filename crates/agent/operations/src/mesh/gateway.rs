//! Finds the services that an ingress or terminating gateway links to.

use std::sync::Arc;

use tribune_http_api::HttpError;
use tribune_mesh_model::{EntryRow, EntryTables, ProxyKind, WILDCARD, kind};
use tribune_mesh_rules::gateway::{self, GatewayService};
use tribune_state::Permissions;
use tribune_state::acl::Resource;
use tribune_state::catalog::Instance;

fn gateway_entry<'a>(entries: &'a [Arc<EntryRow>], name: &str) -> Option<&'a Arc<EntryRow>> {
    entries.iter().find(|row| {
        let is_gateway = kind::GATEWAYS.contains(&&*row.kind);
        is_gateway && row.name.eq_ignore_ascii_case(name)
    })
}

/// Returns true if the gateway's configuration entry lists the service `*`. The services behind the
/// gateway then depend on the catalog.
pub fn has_wildcard(entries: &[Arc<EntryRow>], gateway: &str) -> bool {
    gateway_entry(entries, gateway).is_some_and(|row| row.links_to(WILDCARD))
}

/// Returns the services behind an ingress or terminating gateway, without those that the caller may
/// not read.
///
/// `entries` must contain all configuration entries. `catalog` is used only if the gateway's entry
/// lists the service `*`. `reserve` is called with the memory that each service needs, in bytes. If
/// it returns an error, this function fails with that error.
pub fn linked_services(
    permissions: &Permissions,
    entries: &[Arc<EntryRow>],
    catalog: &[Instance],
    gateway: &str,
    reserve: &mut dyn FnMut(usize) -> Result<(), HttpError>,
) -> Result<Vec<GatewayService>, HttpError> {
    let Some(row) = gateway_entry(entries, gateway) else {
        return Ok(Vec::new());
    };
    let wildcard_services = match ProxyKind::of(&row.kind) {
        Some(kind) if row.links_to(WILDCARD) => gateway::wildcard_services(kind, catalog),
        _ => Vec::new(),
    };
    let mut links = gateway::services(&EntryTables::of(entries), row, &wildcard_services, reserve)?;
    links.retain(|link| permissions.allows(Resource::Service.read(&link.service.name)));
    Ok(links)
}
