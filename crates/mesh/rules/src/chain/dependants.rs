//! Follows the links of routing entries backwards, to find the chains that can lead to a service.

use std::collections::BTreeSet;

use tribune_mesh_model::{EntryRow, EntryTables, kind};
use tribune_ordering::Order as _;

/// Returns a service, and then all services whose chains may lead to it, the nearest first.
pub fn with_dependants(entries: &EntryTables, name: &str) -> Vec<String> {
    let mut links: Vec<(String, &EntryRow)> = Vec::new();
    for chain_kind in &kind::OF_CHAIN {
        for row in entries.list(chain_kind) {
            for link in &row.links {
                links.push((link.to_ascii_lowercase(), row.as_ref()));
            }
        }
    }
    links.order_by(|(one, _), (other, _)| one.cmp(other));
    let mut found = vec![name.to_owned()];
    let mut seen = BTreeSet::new();
    seen.insert(name.to_ascii_lowercase());
    let mut visited = 0;
    while let Some(service) = found.get(visited) {
        let service = service.to_ascii_lowercase();
        let start = links.partition_point(|(link, _)| *link < service);
        for (_, row) in links.iter().skip(start).take_while(|(link, _)| *link == service) {
            if seen.insert(row.key().name) {
                found.push(row.name.clone());
            }
        }
        visited += 1;
    }
    found
}
