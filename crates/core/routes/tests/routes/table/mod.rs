//! Builds tables from settings and tags, as the agent does.

mod colours;
mod deployments;
mod faults;
mod health;
mod memory;
mod naive;
mod precedence;
mod promises;
mod properties;
mod rules;
mod scale;
mod wildcards;

use std::sync::Arc;

use serde_json::{Value, json};
use tribune_routes::model::{NoHeaders, Request};
use tribune_routes::settings::Settings;
use tribune_routes::table::{Changes, Health, Registration, Table};

/// With listeners for HTTP, HTTPS and TCP, and with routes from tags.
fn settings(extra: Value) -> Arc<Settings> {
    let mut block = json!({
        "listen": ":80", "listen_https": ":443", "certificate_dir": "d", "routes_from_tags": true,
        "listeners": [{"name": "db", "listen": ":5432", "protocol": "tcp"}],
    });
    block
        .as_object_mut()
        .unwrap()
        .extend(extra.as_object().unwrap().clone());
    Arc::new(Settings::split(&block).unwrap().front_door.unwrap())
}

pub fn table(extra: Value) -> Table {
    Table::new(settings(extra)).0
}

/// Each instance is newer than the one before it.
pub fn register(table: &mut Table, service: &str, instances: &[&[&str]]) -> Changes {
    let instances: Vec<_> = instances.iter().map(|tags| (*tags, true)).collect();
    register_with_health(table, service, &instances)
}

/// Each instance has true if it is healthy.
pub fn register_with_health(
    table: &mut Table,
    service: &str,
    instances: &[(&[&str], bool)],
) -> Changes {
    let all: Vec<_> = instances
        .iter()
        .map(|(tags, health)| (strings(tags), *health))
        .collect();
    let instances = all
        .iter()
        .zip(1..)
        .map(|((tags, is_healthy), index)| Registration {
            tags,
            index,
            health: health(*is_healthy),
        });
    table.set_service(service, &Vec::from_iter(instances))
}

pub fn health(is_healthy: bool) -> Health {
    if is_healthy {
        Health::Passing
    } else {
        Health::Failing
    }
}

fn strings(tags: &[&str]) -> Vec<String> {
    tags.iter().map(|tag| tag.to_string()).collect()
}

fn request<'a>(host: &'a str, path: &'a str) -> Request<'a> {
    Request {
        listener: "http",
        is_tls: false,
        method: "GET",
        host,
        path,
        query: "",
        headers: &NoHeaders,
        client: [10, 0, 0, 1].into(),
    }
}

/// The services that get a request, `closed`, or the error.
fn destination(table: &Table, host: &str, path: &str) -> String {
    match table.lookup(&request(host, path)) {
        Ok(found) if found.entry.route.is_closed() => "closed".to_owned(),
        Ok(found) => {
            let services = found
                .entry
                .route
                .action
                .backends()
                .map(|key| key.service.as_str());
            let mut services = Vec::from_iter(services);
            services.dedup();
            services.join(" ")
        }
        Err(error) => format!("{error:?}"),
    }
}
