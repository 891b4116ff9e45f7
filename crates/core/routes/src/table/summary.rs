//! What only a walk through the whole table can tell. Reports and metrics ask for it every few
//! seconds, so a table keeps it until its routes change.

use tribune_sorted::SortedSet;

use super::{Table, bypasses, cookies};
use crate::model::{BackendKey, Warning};

pub struct Summary {
    /// Sorted by service.
    pub warnings: Vec<Warning>,
    pub closed_routes: usize,
    /// The backends of the routes that do not come from tags.
    pub operator_backends: Vec<BackendKey>,
}

impl Summary {
    pub(super) fn of(table: &Table) -> Summary {
        let mut closed_routes = 0;
        let mut operator_backends = Vec::new();
        for entry in table.entries() {
            let route = &entry.route;
            if route.is_closed() {
                closed_routes += 1;
            }
            if route.origin.service().is_none() {
                operator_backends.extend(route.action.backends().cloned());
            }
        }
        Summary {
            warnings: warnings(table),
            closed_routes,
            operator_backends,
        }
    }
}

fn warnings(table: &Table) -> Vec<Warning> {
    let mut warnings = SortedSet::new();
    for (_, service) in table.resolved.iter() {
        warnings.extend(service.warnings.iter().cloned());
    }
    for group in table.groups.values() {
        warnings.extend(group.warnings.iter().cloned());
    }
    warnings.extend(table.names.warnings());
    for (name, resolved) in table.resolved.iter() {
        if let Some(service) = table.services.get(name.as_str()) {
            warnings.extend(
                table
                    .names
                    .unused_protections(name, service, &resolved.left_out),
            );
        }
    }

    let serving = table.entries().filter(|entry| !entry.circumstances.is_down);
    warnings.extend(cookies::warnings(serving.map(|entry| &entry.route)));

    for entry in table.entries() {
        warnings.extend(
            table
                .usage
                .https_hosts
                .warning(&entry.route, &table.settings),
        );
    }
    warnings.extend(bypasses::warnings(table));
    warnings.into_iter().collect()
}
