//! Remembers the services that have left the catalog. A lookup of such a service shows that it is
//! missing, whereas a lookup of a name that never existed is only a mistake of the caller.

use std::sync::Arc;

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::{Index, ServiceName, View};

use super::age_ms;

/// How long a removed service is remembered.
const REMOVED_MS_MAX: u64 = 24 * 3_600_000;
/// Limits the memory, because some platforms register every job under a new name.
const REMOVED_SERVICES_MAX: usize = 2000;

/// All names are in lower case. A clone shares the data, because every round makes one.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownServices {
    /// The index of the catalog from which `current` was read.
    index: Option<Index>,
    current: Arc<SortedSet<ServiceName>>,
    removed_at_ms: Arc<SortedMap<ServiceName, u64>>,
}

impl KnownServices {
    pub fn observe(&mut self, view: &View, now_ms: u64) {
        let index = Some(view.catalog_index());
        if self.index == index {
            return;
        }
        self.index = index;

        let current = service_names(view);
        let removed = self.current.iter().filter(|name| !current.contains(*name));
        let removed_at_ms = Arc::make_mut(&mut self.removed_at_ms);
        removed_at_ms.extend(removed.map(|name| (name.clone(), now_ms)));
        // If too many services were removed, remember them for a shorter time.
        let mut age_ms_max = REMOVED_MS_MAX;
        loop {
            removed_at_ms.retain(|_, at_ms| age_ms(*at_ms, now_ms) < age_ms_max);
            if removed_at_ms.len() <= REMOVED_SERVICES_MAX {
                break;
            }
            age_ms_max /= 2;
        }
        self.current = Arc::new(current);
    }

    /// Takes in the removed services that another server has told this one about.
    pub fn add_removed(&mut self, names: &[String], now_ms: u64) {
        for name in names {
            let service = ServiceName::from(name.as_str()).folded();
            if !self.was_removed(&service) && self.removed_at_ms.len() < REMOVED_SERVICES_MAX {
                Arc::make_mut(&mut self.removed_at_ms).insert(service, now_ms);
            }
        }
    }

    pub fn was_removed(&self, service: &ServiceName) -> bool {
        self.removed_at_ms.contains_key(service)
    }
}

fn service_names(view: &View) -> SortedSet<ServiceName> {
    let mut names = SortedSet::default();
    let mut previous = None;
    // The instances of a service follow each other, so most of them need no lookup in the set.
    for instance in view.catalog().all_instances() {
        let name = Some(instance.service.as_str());
        if name != previous {
            names.insert(instance.service.folded());
            previous = name;
        }
    }
    names
}
