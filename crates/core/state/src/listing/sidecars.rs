//! Which instance a sidecar belongs to, so that people see the two as one.

use serde::Deserialize;
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;
use tribune_sorted::SortedMap;

use crate::catalog::{CheckRow, ServiceRow};
use crate::ids::{NodeName, ServiceId, ServiceName};

/// Some sidecars, each with a value, by the instances that they serve. One that names no id serves
/// all instances of its service on its node.
pub struct Sidecars<T>(SortedMap<(NodeName, ServiceName, ServiceId), Vec<T>>);

impl<T> Sidecars<T> {
    /// Leaves out the rows that are not sidecars.
    pub fn new<'a>(rows: impl IntoIterator<Item = (&'a ServiceRow, T)>) -> Self {
        let mut all = SortedMap::<_, Vec<T>>::new();
        for (row, value) in rows.into_iter().filter(|(row, _)| is_sidecar(row)) {
            let id = row
                .other
                .read::<SidecarFields>()
                .proxy
                .destination_service_id;
            let served = (row.node.folded(), row.proxy_destination.folded(), id.into());
            all.entry(served).or_default().push(value);
        }
        Sidecars(all)
    }

    /// Keeps only the lowest value among the sidecars that serve the same instances. A node may
    /// have thousands of sidecars that name no id, and each instance would visit all of them.
    #[must_use]
    pub fn keep_lowest_by<K: Ord>(mut self, key: impl Fn(&T) -> K) -> Self {
        for values in self.0.values_mut() {
            *values = values.drain(..).min_by_key(&key).into_iter().collect();
        }
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values of the sidecars of an instance.
    pub fn of(&self, instance: &ServiceRow) -> impl Iterator<Item = &T> + use<'_, T> {
        let named = |id| {
            self.0
                .get(&(instance.node.folded(), instance.service.folded(), id))
        };
        [instance.id.clone(), ServiceId::default()]
            .map(named)
            .into_iter()
            .flatten()
            .flatten()
    }
}

/// The alias check of a sidecar repeats the state of its instance, and says nothing about itself.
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
