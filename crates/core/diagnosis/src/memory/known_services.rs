//! Remembers the services that have left the catalog. A lookup of such a service shows that it is
//! missing, whereas a lookup of a name that never existed is only a mistake of the caller.

use std::sync::Arc;

use tribune_sorted::SortedMap;
use tribune_state::{Index, NodeName, ServiceName, View};

use super::age_ms;

/// How long a removed service is remembered.
const REMOVED_MS_MAX: u64 = 24 * 3_600_000;
/// Limits the number of removed services that are remembered, because some platforms register every
/// job under a new name.
const REMOVED_SERVICES_MAX: usize = 2000;

/// The services that are in the catalog, and those that were recently removed from it. All names
/// are in lower case. Clones share their data, because every run of the diagnosis makes a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownServices {
    /// The index of the catalog from which `current` was read.
    index: Option<Index>,
    /// Sorted by name, like the catalog's services.
    current: Arc<Vec<Sighting>>,
    removed: Arc<SortedMap<ServiceName, Removal>>,
}

#[derive(Clone, Debug)]
struct Sighting {
    service: ServiceName,
    /// The index of the service's last change.
    index: Index,
    /// The node of one of its instances.
    node: NodeName,
}

#[derive(Clone, Debug)]
struct Removal {
    at_ms: u64,
    /// Where the service last had an instance. `None` if only another server has seen it.
    node: Option<NodeName>,
}

/// The result of comparing the known services with the catalog.
struct Comparison {
    current: Vec<Sighting>,
    vanished: Vec<Sighting>,
}

impl KnownServices {
    pub fn observe(&mut self, view: &View, now_ms: u64) {
        let index = Some(view.catalog_index());
        if self.index == index {
            return;
        }
        self.index = index;

        let Comparison { current, vanished } = self.compare_with(view);
        let removed = Arc::make_mut(&mut self.removed);
        for Sighting { service, node, .. } in vanished {
            let removal = Removal {
                at_ms: now_ms,
                node: Some(node),
            };
            removed.insert(service, removal);
        }
        // If too many services were removed, remember them for a shorter time.
        let mut age_ms_max = REMOVED_MS_MAX;
        loop {
            removed.retain(|_, removal| age_ms(removal.at_ms, now_ms) < age_ms_max);
            if removed.len() <= REMOVED_SERVICES_MAX {
                break;
            }
            age_ms_max /= 2;
        }
        self.current = Arc::new(current);
    }

    /// Walks through the known services and the catalog's services side by side. Both are sorted,
    /// so only a service that has changed needs a lookup.
    fn compare_with(&self, view: &View) -> Comparison {
        let catalog = view.catalog();
        let mut current = Vec::with_capacity(self.current.len());
        let mut vanished = Vec::new();
        let mut remaining = self.current.iter().peekable();
        for (service, index) in catalog.service_indexes() {
            while let Some(known) = remaining.next_if(|known| known.service < *service) {
                vanished.push(known.clone());
            }
            let node = match remaining.next_if(|known| known.service == *service) {
                Some(known) if known.index == index => Some(&known.node),
                _ => catalog.instances(service).next().map(|row| &row.node),
            };
            if let Some(node) = node {
                current.push(Sighting {
                    service: service.clone(),
                    index,
                    node: node.clone(),
                });
            }
        }
        vanished.extend(remaining.cloned());
        Comparison { current, vanished }
    }

    /// Takes in the removed services that another server has told this one about.
    pub fn add_removed(&mut self, names: &[String], now_ms: u64) {
        for name in names {
            let service = ServiceName::from(name.as_str()).folded();
            if !self.was_removed(&service) && self.removed.len() < REMOVED_SERVICES_MAX {
                let removal = Removal {
                    at_ms: now_ms,
                    node: None,
                };
                Arc::make_mut(&mut self.removed).insert(service, removal);
            }
        }
    }

    pub fn has_seen(&self, service: &ServiceName) -> bool {
        let position = self
            .current
            .binary_search_by(|known| known.service.cmp(service));
        position.is_ok() || self.was_removed(service)
    }

    pub fn was_removed(&self, service: &ServiceName) -> bool {
        self.removed.contains_key(service)
    }

    pub fn last_node(&self, service: &ServiceName) -> Option<&NodeName> {
        self.removed.get(service)?.node.as_ref()
    }
}
