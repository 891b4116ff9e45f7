//! Finds what is missing or wrong in the API's description.

use std::collections::BTreeSet;

use serde_json::Value;
use tribune_http_endpoints::ROUTES;

use super::merge::route_of;
use super::model::{Document, Endpoint, Location, Schema};

/// Returns a message for each mistake in a merged document.
pub fn mistakes(tree: &Value) -> Vec<String> {
    let document: Document = serde_json::from_value(tree.clone()).unwrap();
    let endpoints = document.endpoints();
    let mut mistakes = undescribed_routes(&endpoints);
    find_dangling_references(tree, tree, &mut mistakes);

    let mut operation_ids = BTreeSet::new();
    for endpoint in &endpoints {
        let mut faults = faults_of(endpoint, &document);
        let is_new = operation_ids.insert(&endpoint.operation.operation_id);
        if !is_new {
            faults.push("repeats an operationId".to_owned());
        }
        for fault in faults {
            mistakes.push(format!("{} {fault}", endpoint.name()));
        }
    }
    for (name, schema) in &document.components.schemas.0 {
        find_undescribed_fields(name, schema, &mut mistakes);
    }
    mistakes
}

fn undescribed_routes(endpoints: &[Endpoint]) -> Vec<String> {
    let mut described = BTreeSet::new();
    for endpoint in endpoints {
        if let Some(route) = route_of(endpoint.path) {
            described.insert((endpoint.method.as_str(), route.pattern));
        }
    }
    let mut mistakes = Vec::new();
    for route in ROUTES {
        for method in route.actions.iter().flat_map(|action| action.methods) {
            if !described.contains(&(method.as_str(), route.pattern)) {
                mistakes.push(format!("{method} {} has no operation", route.pattern));
            }
        }
    }
    mistakes
}

/// Returns what is wrong with an endpoint, as phrases that follow its name.
fn faults_of(endpoint: &Endpoint, document: &Document) -> Vec<String> {
    let operation = endpoint.operation;
    let mut faults = Vec::new();

    let method = endpoint.method.parse().unwrap();
    let action = route_of(endpoint.path).and_then(|route| route.action(&method));
    if action.is_none() {
        faults.push("has no route".to_owned());
    }
    for (field, text) in [
        ("operationId", &operation.operation_id),
        ("summary", &operation.summary),
        ("description", &operation.description),
    ] {
        if text.is_empty() {
            faults.push(format!("has no {field}"));
        }
    }
    let mut topics = document.tags.iter();
    if !topics.any(|topic| operation.tags == [topic.name.as_str()]) {
        faults.push("needs exactly one of the tags in common.yaml".to_owned());
    }

    let mut path_parameters = 0;
    for parameter in &operation.parameters {
        if parameter.reference.is_none() && parameter.description.is_empty() {
            faults.push(format!("does not describe `{}`", parameter.name));
        }
        let placeholder = format!("{{{}}}", parameter.name);
        if parameter.location == Location::Path && endpoint.path.contains(&placeholder) {
            path_parameters += 1;
        }
    }
    if path_parameters != endpoint.path.matches('{').count() {
        faults.push("does not describe all parameters of its path".to_owned());
    }
    faults
}

fn find_dangling_references(root: &Value, node: &Value, mistakes: &mut Vec<String>) {
    if let Some(reference) = node["$ref"].as_str() {
        let pointer = reference.strip_prefix('#');
        if pointer.and_then(|pointer| root.pointer(pointer)).is_none() {
            mistakes.push(format!("{reference} is not defined"));
        }
    }
    let items = node.as_array().into_iter().flatten();
    let values = node.as_object().into_iter().flat_map(|map| map.values());
    for child in items.chain(values) {
        find_dangling_references(root, child, mistakes);
    }
}

fn find_undescribed_fields(name: &str, schema: &Schema, mistakes: &mut Vec<String>) {
    for (field_name, field) in &schema.properties.0 {
        let full_name = format!("{name}.{field_name}");
        if field.description.is_empty() && field.reference.is_none() {
            mistakes.push(format!("{full_name} has no description"));
        }
        find_undescribed_fields(&full_name, field, mistakes);
    }
    if let Some(items) = &schema.items {
        find_undescribed_fields(name, items, mistakes);
    }
}
