//! Follows the links of routing entries backwards, to find the chains that can lead to a service.

use std::collections::{BTreeMap, BTreeSet};

use tribune_mesh_model::{EntryRow, EntryTables, kind};

/// Returns a service, and then all services whose chains may lead to it, the nearest first.
pub fn with_dependants(entries: &EntryTables, name: &str) -> Vec<String> {
    let mut linked_from = BTreeMap::<String, Vec<&EntryRow>>::new();
    for row in kind::OF_CHAIN.iter().flat_map(|kind| entries.list(kind)) {
        for link in &row.links {
            linked_from.entry(link.to_ascii_lowercase()).or_default().push(row);
        }
    }
    let mut found = vec![name.to_owned()];
    let mut seen = BTreeSet::from([name.to_ascii_lowercase()]);
    let mut visited = 0;
    while let Some(service) = found.get(visited) {
        for row in linked_from.get(&service.to_ascii_lowercase()).into_iter().flatten() {
            if seen.insert(row.key().name) {
                found.push(row.name.clone());
            }
        }
        visited += 1;
    }
    found
}
