//! Computes the catalog writes for the sync from Kubernetes. It compares the service instances that
//! Kubernetes calls for with those that are registered in the catalog.

use tribune_sorted::SortedMap;

use super::instance::Instance;
use super::problem::Problem;
use super::wanted::DesiredCatalog;

#[derive(Default)]
pub(super) struct Changes {
    /// Instances that are new or different.
    pub registrations: Vec<Change>,
    /// The instances to remove from the catalog. They were registered from this Kubernetes cluster,
    /// but no longer match any of its synced services.
    pub removals: Vec<Change>,
    /// Warnings about catalog instances that match no service in this Kubernetes cluster, and so
    /// may be out of date. This sync must not remove them, because they were registered from
    /// another Kubernetes cluster, or from a namespace that this sync does not watch.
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
    /// Returns the changes that turn `registered`, the catalog's instances by id, into `wanted`.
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
            // When the sync registers an instance in the catalog, it records which Kubernetes
            // cluster the instance came from. An instance without that record was registered by
            // someone else, so never remove it.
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
