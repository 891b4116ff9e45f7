//! The combined health of a service instance and its sidecar proxy, which is the worse of the two.

use tribune_api::listing::Health;
use tribune_state::catalog::Instance;
use tribune_state::paged_lists::{Sidecars, instance_health};

/// A lookup table for the combined health of a service instance and its sidecar proxy. To save
/// memory, the table contains only the sidecars that are not passing.
pub(crate) struct FoldedHealth(Sidecars<Health>);

impl FoldedHealth {
    /// Builds a table of the sidecar proxies in `instances` that are not passing their health
    /// checks. `of` uses the table to give a service instance the health of its sidecar, if that is
    /// worse than the instance's own.
    pub fn new(instances: &[Instance]) -> FoldedHealth {
        let states = instances
            .iter()
            .map(|row| (&*row.service, instance_health(row)));
        let failing = Sidecars::new(states.filter(|(_, health)| *health != Health::Passing));
        FoldedHealth(failing.keep_lowest_by(|health| *health))
    }

    pub fn of(&self, instance: &Instance) -> Health {
        self.0
            .of(&instance.service)
            .copied()
            .fold(instance_health(instance), Health::min)
    }
}
