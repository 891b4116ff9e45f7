//! Compares the wanted instances with the registered ones.

use tribune_sorted::SortedMap;

use super::instance::Instance;
use super::problem::Problem;
use super::wanted::DesiredCatalog;

#[derive(Default)]
pub(super) struct Changes {
    /// Instances that are new or different.
    pub registrations: Vec<Change>,
    pub removals: Vec<Change>,
    pub problems: Vec<Problem>,
}

pub(super) enum Change {
    Register(Instance),
    Remove(Instance),
}

impl Change {
    pub fn instance(&self) -> &Instance {
        let (Change::Register(instance) | Change::Remove(instance)) = self;
        instance
    }
}

impl Changes {
    pub fn between(
        registered: &SortedMap<String, Instance>,
        wanted: &DesiredCatalog<'_>,
    ) -> Changes {
        let mut changes = Changes::default();
        for (id, instance) in &wanted.instances {
            if registered.get(id) != Some(instance) {
                changes
                    .registrations
                    .push(Change::Register(instance.clone()));
            }
        }
        for instance in registered.values() {
            let is_from_a_sync = instance.cluster().is_some();
            if !is_from_a_sync || wanted.keeps(instance) {
                continue;
            }
            if wanted.owns(instance) {
                changes.removals.push(Change::Remove(instance.clone()));
            } else {
                let service = instance.service.clone();
                changes.problems.push(Problem::ForeignInstances { service });
            }
        }
        changes
    }
}
