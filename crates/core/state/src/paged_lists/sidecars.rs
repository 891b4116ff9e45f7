//! Matches sidecars to the instances that they serve, so that a list can show both in one row.

use serde::Deserialize;
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;
use tribune_sorted::SortedMap;

use crate::catalog::{CheckRow, ServiceRow};
use crate::ids::{NodeName, ServiceId, ServiceName};

/// A set of sidecars, each with an attached value, indexed by the instance that it serves. A
/// sidecar without a `DestinationServiceID` serves all instances of its service on its node.
pub struct Sidecars<T> {
    by_destination: SortedMap<Destination, Vec<T>>,
}

/// The instances that a sidecar serves. The names are in lower case, and an empty id stands for all
/// instances of the service on the node.
type Destination = (NodeName, ServiceName, ServiceId);

impl<T> Sidecars<T> {
    /// Indexes the given rows, and ignores those that are not sidecars.
    pub fn new<'a>(rows: impl IntoIterator<Item = (&'a ServiceRow, T)>) -> Self {
        let mut by_destination = SortedMap::<_, Vec<T>>::new();
        for (row, value) in rows.into_iter().filter(|(row, _)| is_sidecar(row)) {
            let id = row
                .other
                .read::<SidecarFields>()
                .proxy
                .destination_service_id;
            let destination = (row.node.folded(), row.proxy_destination.folded(), id.into());
            by_destination.entry(destination).or_default().push(value);
        }
        Sidecars { by_destination }
    }

    /// Where several sidecars serve the same instances, keeps only the sidecar for which the
    /// function `key` returns the lowest value. Callers pass the sidecar's health as the key,
    /// because they need only the least healthy sidecar of each instance.
    ///
    /// Dropping the other sidecars keeps lookups fast. A sidecar that does not name a specific
    /// instance matches every instance of its service on the node, and a node may have thousands of
    /// these sidecars.
    #[must_use]
    pub fn keep_lowest_by<K: Ord>(mut self, key: impl Fn(&T) -> K) -> Self {
        for values in self.by_destination.values_mut() {
            let lowest = values.drain(..).min_by_key(&key);
            *values = lowest.into_iter().collect();
        }
        self
    }

    pub fn is_empty(&self) -> bool {
        self.by_destination.is_empty()
    }

    /// Finds the sidecars that serve `instance`. For each one, returns the value that the caller
    /// attached to it in `new`, such as the sidecar's health.
    pub fn of(&self, instance: &ServiceRow) -> impl Iterator<Item = &T> + use<'_, T> {
        let lookup = |id| {
            self.by_destination
                .get(&(instance.node.folded(), instance.service.folded(), id))
        };
        let for_this_instance = lookup(instance.id.clone());
        let for_all_instances = lookup(ServiceId::default());
        for_this_instance
            .into_iter()
            .chain(for_all_instances)
            .flatten()
    }
}

/// Returns true for an alias check. On a sidecar, such a check only mirrors the health of the
/// instance, and says nothing about the sidecar itself.
pub fn is_alias(check: &CheckRow) -> bool {
    check.kind == "alias"
}

pub fn is_sidecar(row: &ServiceRow) -> bool {
    row.kind == KIND_CONNECT_PROXY
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SidecarFields {
    proxy: ProxyFields,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ProxyFields {
    #[serde(rename = "DestinationServiceID")]
    destination_service_id: String,
}
