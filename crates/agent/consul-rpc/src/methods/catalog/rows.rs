//! Converts rows of the catalog to the structs that Consul's agents read.
//!
//! Invariant: a service is returned exactly as its agent sent it. The agent compares the two, and
//! registers the service again if they differ. In that comparison, nil differs from an empty
//! value, and a float differs from an integer.

use serde_json::{Map, Value};
use tribune_api::catalog::NodeService;
use tribune_api::health::CheckServiceNode;
use tribune_state::catalog::{Instance, ServiceRow};

pub(crate) fn service(row: &ServiceRow) -> NodeService {
    let mut service = NodeService::from(row);
    // A Consul agent compares this service with the one that it has registered, and registers it
    // again if they differ. An empty map differs from nil in that comparison. So if the agent
    // registered a map of tagged addresses, return a map, even an empty one.
    if row.tagged_addresses.is_some() {
        service.tagged_addresses.get_or_insert_default();
    }

    let proxy = &mut service.proxy;
    if let Some(config) = &mut proxy.config {
        numbers_as_floats(config);
    }
    for upstream in proxy.upstreams.iter_mut().flatten() {
        if let Some(config) = &mut upstream.config {
            numbers_as_floats(config);
        }
    }
    for extension in proxy.envoy_extensions.iter_mut().flatten() {
        if let Some(arguments) = &mut extension.arguments {
            numbers_as_floats(arguments);
        }
    }
    service
}

pub(crate) fn instance(instance: &Instance) -> CheckServiceNode {
    CheckServiceNode {
        node: instance.node.as_ref().into(),
        service: service(&instance.service),
        checks: instance
            .checks
            .iter()
            .map(|row| row.as_ref().into())
            .collect(),
    }
}

/// Turns every number in free-form settings into a float. An agent reads such settings from JSON,
/// and Go decodes every JSON number as a float.
pub(crate) fn numbers_as_floats(settings: &mut Map<String, Value>) {
    settings.values_mut().for_each(number_as_float);
}

fn number_as_float(value: &mut Value) {
    match value {
        Value::Number(number) => *value = number.as_f64().into(),
        Value::Array(items) => items.iter_mut().for_each(number_as_float),
        Value::Object(settings) => numbers_as_floats(settings),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}
