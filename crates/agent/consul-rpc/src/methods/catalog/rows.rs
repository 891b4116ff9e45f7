//! Converts rows of the catalog to the structs that Consul's agents read.
//!
//! Invariant: a service comes back as its agent sent it. The agent compares the two, where nil
//! differs from empty and a float from an integer, and registers again if they differ.

use serde_json::{Map, Value};
use tribune_api::catalog::NodeService;
use tribune_api::health::CheckServiceNode;
use tribune_state::catalog::{Instance, ServiceRow};

pub(crate) fn service(row: &ServiceRow) -> NodeService {
    let mut service = NodeService::from(row);
    if row.tagged_addresses.is_some() {
        service.tagged_addresses.get_or_insert_default();
    }
    let proxy = &mut service.proxy;
    let mut settings = vec![&mut proxy.config];
    if let Some(upstreams) = &mut proxy.upstreams {
        settings.extend(upstreams.iter_mut().map(|upstream| &mut upstream.config));
    }
    if let Some(extensions) = &mut proxy.envoy_extensions {
        settings.extend(
            extensions
                .iter_mut()
                .map(|extension| &mut extension.arguments),
        );
    }
    settings.into_iter().flatten().for_each(numbers_as_floats);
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

/// An agent reads free-form settings from JSON, where Go makes a float of every number.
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
