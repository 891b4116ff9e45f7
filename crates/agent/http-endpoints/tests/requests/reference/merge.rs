//! Merges the files in `openapi/` into one document, and adds what the table of routes knows.
//!
//! This works on JSON trees, so that every keyword of OpenAPI reaches the document.

use std::fs;
use std::path::PathBuf;

use serde_json::{Map, Value, json};
use tribune_http_api::route::{Permission, Route};
use tribune_http_endpoints::ROUTES;
use tribune_state::acl::Resource;

use super::yaml;

/// The file with everything that is not about one endpoint. The other files are added to it.
const COMMON_FILE: &str = "common.yaml";
/// The start of the names of the files with endpoints that Consul does not have.
const TRIBUNE_FILES: &str = "tribune-";

pub fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("openapi")
}

/// Returns the whole OpenAPI document.
pub fn document() -> Value {
    let mut document = read(COMMON_FILE);
    for file_name in fragment_names() {
        let fragment = read(&file_name);
        for (name, schema) in entries(&fragment["components"]["schemas"]) {
            let slot = &mut document["components"]["schemas"][name];
            assert!(slot.is_null(), "{file_name}: {name} is already defined");
            *slot = schema.clone();
        }
        for (path, operations) in entries(&fragment["paths"]) {
            for (method, operation) in entries(operations) {
                let slot = &mut document["paths"][path][method];
                assert!(
                    slot.is_null(),
                    "{file_name}: {method} {path} is already defined"
                );
                *slot = operation.clone();
                add_route_facts(slot, path, method);
                if file_name.starts_with(TRIBUNE_FILES) {
                    slot["x-tribune-only"] = true.into();
                }
            }
        }
    }
    document
}

fn fragment_names() -> Vec<String> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.ends_with(".yaml") && !name.starts_with('.') && name != COMMON_FILE {
            names.push(name);
        }
    }
    names.sort();
    names
}

fn read(file_name: &str) -> Value {
    let text = fs::read_to_string(folder().join(file_name)).unwrap();
    yaml::parse(file_name, &text)
}

/// Returns the entries of an object. A missing object has none.
fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}

/// Returns the route that serves a path such as `/v1/kv/{key}`. As in the agent, the longest
/// pattern wins.
pub fn route_of(path: &str) -> Option<&'static Route> {
    let serves_path = |route: &&Route| {
        if route.pattern.ends_with('/') {
            path.starts_with(route.pattern)
        } else {
            path == route.pattern
        }
    };
    let routes = ROUTES.iter().filter(serves_path);
    routes.max_by_key(|route| route.pattern.len())
}

/// Adds the permission to an operation, and the errors that do not depend on its handler. An
/// operation without a route is left as it is, and `checks` reports it.
fn add_route_facts(operation: &mut Value, path: &str, method: &str) {
    let Some(route) = route_of(path) else {
        return;
    };
    let Some(action) = route.action(&method.to_uppercase().parse().unwrap()) else {
        return;
    };
    // An operation states its own permission if it shares a route with one that needs another.
    if operation["x-permission"].is_null() {
        operation["x-permission"] = describe(action.permission).into();
    }

    let mut errors = vec![
        ("400", "BadRequest"),
        ("403", "Forbidden"),
        ("429", "TooManyRequests"),
        ("500", "ServerError"),
    ];
    if route.is_about_acl() {
        errors.push(("401", "Unauthorized"));
    }
    if operation["requestBody"].is_object() {
        errors.push(("413", "TooLarge"));
    }
    let responses = &mut operation["responses"];
    for (status, name) in errors {
        if responses[status].is_null() {
            responses[status] = json!({ "$ref": format!("#/components/responses/{name}") });
        }
    }
    responses.as_object_mut().unwrap().sort_keys();
}

fn describe(permission: Permission) -> String {
    match permission {
        Permission::Open => "none".to_owned(),
        Permission::Token => "any valid token".to_owned(),
        Permission::Needs(resource, access) if resource.has_names() => {
            format!("`{resource}:{access}` for the agent's node")
        }
        Permission::Needs(resource, access) => format!("`{resource}:{access}`"),
        Permission::OfPath(resource, access) => {
            format!("`{resource}:{access}` for the name in the path")
        }
        Permission::Named(resources, access) => {
            let name = |resource: &Resource| format!("`{resource}:{access}`");
            let names: Vec<String> = resources.iter().map(name).collect();
            match names.as_slice() {
                [name] => name.clone(),
                _ => format!("{}, depending on the request", names.join(" or ")),
            }
        }
        Permission::Rows(resource) => {
            format!("none, but results are filtered by `{resource}:read`")
        }
    }
}

/// Encodes the document with one line for each operation and each component. The agent embeds this
/// text, and full indentation would double its size.
pub fn encode(document: &Value) -> String {
    const LEVELS_WITH_LINES: usize = 3;
    encode_levels(document, LEVELS_WITH_LINES) + "\n"
}

fn encode_levels(value: &Value, levels: usize) -> String {
    if levels == 0 || !value.is_object() {
        return value.to_string();
    }
    let lines: Vec<String> = entries(value)
        .map(|(key, value)| format!("{}:{}", json!(key), encode_levels(value, levels - 1)))
        .collect();
    format!("{{\n{}\n}}", lines.join(",\n"))
}
