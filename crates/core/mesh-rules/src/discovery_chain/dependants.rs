//! Follows the links of routing entries backwards, to find the chains that can lead to a service.

use std::collections::BTreeSet;

use tribune_mesh_model::{EntryRow, EntryTables, kind};
use tribune_sorted::SortedMap;

/// Returns `name`, followed by all services whose discovery chains may lead to it, in breadth-first
/// order.
pub fn with_dependants(entries: &EntryTables, name: &str) -> Vec<String> {
    let mut linked_from = SortedMap::<String, Vec<&EntryRow>>::new();
    for chain_kind in &kind::OF_CHAIN {
        for row in entries.list(chain_kind) {
            for link in &row.links {
                linked_from
                    .entry(link.to_ascii_lowercase())
                    .or_default()
                    .push(row.as_ref());
            }
        }
    }

    let mut found = vec![name.to_owned()];
    let mut seen = BTreeSet::new();
    seen.insert(name.to_ascii_lowercase());
    let mut visited = 0;
    while let Some(service) = found.get(visited) {
        for row in linked_from
            .remove(&service.to_ascii_lowercase())
            .unwrap_or_default()
        {
            if seen.insert(row.key().name) {
                found.push(row.name.clone());
            }
        }
        visited += 1;
    }
    found
}
