//! The checks of an agent. Services, alias checks and proxies all look for the checks of a service,
//! so the table has indexes. Checks are added and removed only here, which keeps the indexes right.

use std::ops::Bound::Included;

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::ids::{CheckId, ServiceId};

use super::Check;
use super::expose::Exposes;
use super::plan::Run;

#[derive(Debug, Default)]
pub(crate) struct CheckTable {
    /// Boxed, because a check is large and the map moves its values.
    by_id: SortedMap<CheckId, Box<Check>>,
    /// Indexes the checks by their service. Checks of the node are under the empty service id.
    by_service: SortedSet<(ServiceId, CheckId)>,
    pub aliases: Aliases,
    /// The mesh proxies that expose their service's health checks, and the port that a proxy opens
    /// for each exposed check.
    pub exposes: Exposes,
    /// The number that `next_generation` has returned last.
    last_generation: u64,
}

/// Alias checks, which follow the checks of a service.
#[derive(Debug, Default)]
pub(crate) struct Aliases {
    /// Alias checks, by the service that they follow.
    pub of: SortedSet<(ServiceId, CheckId)>,
    /// The services whose health may have changed, so that the alias checks that mirror them must
    /// be recomputed. The empty id stands for the node, whose health affects the alias checks of
    /// all its services.
    pub due: SortedSet<ServiceId>,
}

impl CheckTable {
    pub fn by_id(&self) -> &SortedMap<CheckId, Box<Check>> {
        &self.by_id
    }

    pub fn get(&self, id: &CheckId) -> Option<&Check> {
        self.by_id.get(id).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, id: &CheckId) -> Option<&mut Check> {
        self.by_id.get_mut(id).map(Box::as_mut)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Check> {
        self.by_id.values_mut().map(Box::as_mut)
    }

    pub fn of_service(&self, service: &ServiceId) -> Vec<CheckId> {
        checks_of(&self.by_service, service)
    }

    /// Returns a new generation, which lets probe results be matched to one registration of a
    /// check.
    pub fn next_generation(&mut self) -> u64 {
        self.last_generation += 1;
        self.last_generation
    }

    /// Adds a check. Its id must be free.
    pub fn insert(&mut self, check: Check) {
        let id = check.row.id.clone();
        let service = check.persisted.service.clone();
        if let Run::Alias(target) = &check.plan.run {
            self.aliases.of.insert((target.clone(), id.clone()));
        }
        self.exposes.check_moved(&service);
        self.by_service.insert((service, id.clone()));
        self.by_id.insert(id, check.into());
    }

    /// Removes a check. Returns false if there is no such check.
    pub fn remove(&mut self, id: &CheckId) -> bool {
        let Some(check) = self.by_id.remove(id) else {
            return false;
        };
        let service = check.persisted.service;
        if let Run::Alias(target) = check.plan.run {
            self.aliases.of.remove(&(target, id.clone()));
        }
        self.exposes.check_moved(&service);
        self.by_service.remove(&(service.clone(), id.clone()));
        // Removing a check can change the health of its service. Alias checks copy that health, so
        // schedule the alias checks of this service for recomputation. If the removed check
        // belonged to the node, `service` is the empty id. That schedules the alias checks of all
        // local services, because they include the node's health.
        //
        // When a check is added, `State::check_changed` does the same scheduling.
        self.aliases.due.insert(service);
        true
    }
}

/// Returns the ids of the checks that are paired with `service` in the set `index`.
pub(crate) fn checks_of(
    index: &SortedSet<(ServiceId, CheckId)>,
    service: &ServiceId,
) -> Vec<CheckId> {
    // `index` is sorted by service, and then by check id. The empty check id sorts first, so this
    // key comes before all entries for `service`.
    let first = (service.clone(), CheckId::default());
    let of_service = index
        .iter_from(Included(&first))
        .take_while(|(owner, _)| owner == service);
    of_service.map(|(_, id)| id.clone()).collect()
}
