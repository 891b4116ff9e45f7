//! An index of which services have a sidecar with which upstream. It finds the callers of a service
//! without scanning every sidecar. It is derived from the instances, and not stored in snapshots.

use serde::Deserialize;

use super::rows::ServiceRow;
use crate::ids::ServiceName;
use crate::table::Table;

#[derive(Clone, Debug, Default)]
pub(crate) struct Callers {
    /// The number of upstreams for each pair `(destination, caller)`, both in lower case. The table
    /// is sorted, so the callers of one destination are adjacent.
    upstream_counts: Table<(ServiceName, ServiceName), usize>,
}

impl Callers {
    /// Records the upstreams of `endpoint`, a sidecar or other mesh instance of the service
    /// `caller`.
    pub fn add(&mut self, endpoint: &ServiceRow, caller: &ServiceName) {
        for destination in destinations(endpoint) {
            let pair = (destination, caller.clone());
            let count = self.upstream_counts.get(&pair).copied().unwrap_or_default();
            self.upstream_counts.insert(pair, count + 1);
        }
    }

    /// Forgets the upstreams that `add` has recorded for `endpoint`, a sidecar or other mesh
    /// instance of the service `caller`.
    pub fn remove(&mut self, endpoint: &ServiceRow, caller: &ServiceName) {
        for destination in destinations(endpoint) {
            let pair = (destination, caller.clone());
            let count = self.upstream_counts.remove(&pair).unwrap_or(0);
            if count > 1 {
                self.upstream_counts.insert(pair, count - 1);
            }
        }
    }

    /// Returns the services that have an upstream named `service`. This includes upstreams that
    /// refer to a prepared query of that name, or to the service in another datacenter.
    pub fn of(&self, service: &ServiceName) -> impl Iterator<Item = &ServiceName> + use<'_> {
        let service = service.folded();
        // The empty name sorts before every caller.
        let first_pair = (service.clone(), ServiceName::default());
        let pairs = self
            .upstream_counts
            .starting_at(&first_pair)
            .map(|(pair, _)| pair);
        pairs
            .take_while(move |(destination, _)| *destination == service)
            .map(|(_, caller)| caller)
    }
}

/// Returns the lower-case destination of each upstream of a sidecar.
fn destinations(endpoint: &ServiceRow) -> impl Iterator<Item = ServiceName> {
    let upstreams = endpoint
        .other
        .read::<EndpointFields>()
        .proxy
        .upstreams
        .unwrap_or_default();
    upstreams
        .into_iter()
        .map(|upstream| ServiceName::from(upstream.destination_name).folded())
}

/// A catalog row keeps an instance's proxy settings in encoded form, in `ServiceRow::other`. This
/// type decodes just enough of them to find the instance's upstreams.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EndpointFields {
    proxy: ProxyFields,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ProxyFields {
    upstreams: Option<Vec<UpstreamFields>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct UpstreamFields {
    destination_name: String,
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use serde_json::json;
    use tribune_api::catalog::rules::KIND_CONNECT_PROXY;

    use super::*;
    use crate::OtherFields;
    use crate::catalog::CatalogTables;
    use crate::tests::strings_like;

    fn sidecar(id: &str, service: &str, upstreams: &[String]) -> ServiceRow {
        let upstreams = upstreams
            .iter()
            .map(|name| json!({ "DestinationName": name }));
        let other = json!({ "Proxy": { "Upstreams": Vec::from_iter(upstreams) } });
        ServiceRow {
            id: id.into(),
            kind: KIND_CONNECT_PROXY.into(),
            proxy_destination: service.into(),
            other: OtherFields(other.to_string().into()),
            ..ServiceRow::default()
        }
    }

    /// The id of a sidecar, and its new service and upstreams unless it is removed.
    fn step() -> impl Strategy<Value = (String, Option<(String, Vec<String>)>)> {
        let upstreams = prop::collection::vec(strings_like("[aAb]"), 0..3);
        (
            strings_like("[1-4]"),
            prop::option::of((strings_like("[xXy]"), upstreams)),
        )
    }

    proptest! {
        #[test]
        fn the_callers_are_those_of_the_current_sidecars(
            steps in prop::collection::vec(step(), 0..12),
        ) {
            let (mut tables, mut model) = (CatalogTables::default(), BTreeMap::new());
            for (id, new) in steps {
                tables.unload_service(&"".into(), &id.as_str().into());
                if let Some((service, upstreams)) = &new {
                    tables.load_service(sidecar(&id, service, upstreams));
                }
                model.insert(id, new);
            }
            for name in ["a", "B", "c"] {
                let callers = model.values().flatten().filter(|(_, upstreams)| {
                    upstreams.iter().any(|upstream| upstream.eq_ignore_ascii_case(name))
                });
                let expected = BTreeSet::from_iter(callers.map(|(own, _)| own.to_lowercase()));
                let found = tables.callers.of(&name.into()).map(ToString::to_string);
                prop_assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
            }
        }
    }
}
