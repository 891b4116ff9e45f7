//! Counts requests: the time of each route, requests and results of catalog endpoints, and requests
//! for services. A series begins with its first request.
//! Invariant: the number of series is limited: labels come from the table of routes, and
//! [`CounterFamily`] limits the names of services.
//!
//! Source: Consul 2.1 documentation, "Agent telemetry reference".

use std::sync::OnceLock;
use std::time::Duration;

use hyper::{Method, StatusCode};
use tribune_http_server::Reply;
use tribune_metrics::{Counter, CounterFamily, Registry, Sample};

use crate::api::cached_reads::CACHE;

/// The methods that routes have.
const METHODS: [Method; 5] = [
    Method::GET,
    Method::PUT,
    Method::POST,
    Method::DELETE,
    Method::OPTIONS,
];

/// See the module.
#[derive(Debug)]
pub struct HttpMetrics {
    registry: Registry,
    routes: Vec<RouteMetrics>,
    cache_fetches: Counter,
}

#[derive(Debug)]
struct RouteMetrics {
    pattern: &'static str,
    times: [OnceLock<Sample>; METHODS.len()],
    /// Requests, successes and errors of a catalog endpoint.
    endpoint: Option<[Counter; 3]>,
    /// Requests for services by name, and those that found none.
    services: Option<[CounterFamily; 2]>,
}

impl HttpMetrics {
    /// The counters of a node's HTTP API.
    pub fn new(
        registry: &Registry,
        node: &str,
        patterns: impl Iterator<Item = &'static str>,
    ) -> HttpMetrics {
        let labels = || vec![("node", node.to_owned())];
        let counter = |name| registry.counter(name, labels());
        let family = |name| registry.family(name, "service");
        let routes = patterns.map(|route| {
            let endpoint = ENDPOINTS.iter().find(|(pattern, _)| *pattern == route);
            let services = SERVICES.iter().find(|(pattern, _)| *pattern == route);
            RouteMetrics {
                pattern: route,
                times: Default::default(),
                endpoint: endpoint.map(|(_, names)| names.map(counter)),
                services: services.map(|(_, names)| names.map(family)),
            }
        });
        HttpMetrics {
            routes: routes.collect(),
            registry: registry.clone(),
            cache_fetches: registry.counter(
                "cache.fetch_success",
                vec![("result_not_modified", "false".to_owned())],
            ),
        }
    }

    /// Counts an answered request to a route.
    pub fn answered(&self, route: usize, method: &Method, reply: &Reply, took: Duration) {
        let Some(metrics) = self.routes.get(route) else {
            return;
        };
        let at = METHODS.iter().position(|known| known == method);
        if let Some(cell) = at.and_then(|at| metrics.times.get(at)) {
            let labels = || {
                vec![
                    ("method", method.to_string()),
                    ("path", label(metrics.pattern)),
                ]
            };
            cell.get_or_init(|| self.registry.sample("api.http", labels()))
                .record_time(took);
        }
        if let Some([requests, successes, errors]) = &metrics.endpoint {
            requests.incr();
            if reply.status.is_success() {
                successes.incr();
            } else if reply.status.is_server_error() {
                errors.incr();
            }
        }
        if reply
            .headers
            .get(CACHE)
            .is_some_and(|value| value == "MISS")
        {
            self.cache_fetches.incr();
        }
    }

    /// Counts a request for a service by name. An empty list says that there is none.
    pub fn count_service_read(&self, route: usize, service: &str, reply: &Reply) {
        let services = self
            .routes
            .get(route)
            .and_then(|metrics| metrics.services.as_ref());
        if let Some([requests, not_found]) = services
            && reply.status == StatusCode::OK
        {
            requests.incr(service);
            if reply.body.as_ref() == b"[]" {
                not_found.incr(service);
            }
        }
    }

    /// True if requests to this route name a service.
    pub fn names_service(&self, route: usize) -> bool {
        self.routes
            .get(route)
            .is_some_and(|metrics| metrics.services.is_some())
    }
}

/// `/v1/kv/` as `v1.kv._`: a placeholder stands for what follows.
fn label(pattern: &str) -> String {
    let path = pattern.trim_start_matches('/').replace('/', ".");
    if path.ends_with('.') {
        format!("{path}_")
    } else {
        path
    }
}

/// A pattern, and the names of its requests, successes and errors.
macro_rules! endpoint {
    ($pattern:literal, $name:literal) => {
        (
            $pattern,
            [
                concat!("client.api.", $name),
                concat!("client.api.success.", $name),
                concat!("client.rpc.error.", $name),
            ],
        )
    };
}

/// The catalog routes whose requests, successes and errors are counted.
pub const ENDPOINTS: [(&str, [&str; 3]); 8] = [
    endpoint!("/v1/catalog/register", "catalog_register"),
    endpoint!("/v1/catalog/deregister", "catalog_deregister"),
    endpoint!("/v1/catalog/datacenters", "catalog_datacenters"),
    endpoint!("/v1/catalog/nodes", "catalog_nodes"),
    endpoint!("/v1/catalog/services", "catalog_services"),
    endpoint!("/v1/catalog/service/", "catalog_service_nodes"),
    endpoint!("/v1/catalog/node/", "catalog_node_services"),
    endpoint!("/v1/catalog/node-services/", "catalog_node_service_list"),
];

/// The routes with two counters for each service: queries, and queries that found no instance.
pub const SERVICES: [(&str, [&str; 2]); 4] = [
    (
        "/v1/catalog/service/",
        ["catalog.service.query", "catalog.service.not-found"],
    ),
    (
        "/v1/catalog/connect/",
        ["catalog.connect.query", "catalog.connect.not-found"],
    ),
    (
        "/v1/health/service/",
        ["health.service.query", "health.service.not-found"],
    ),
    (
        "/v1/health/connect/",
        ["health.connect.query", "health.connect.not-found"],
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_named_as_consul_names_them() {
        for (pattern, expected) in [
            ("/v1/kv/", "v1.kv._"),
            ("/v1/agent/metrics", "v1.agent.metrics"),
            ("/v1/health/service/", "v1.health.service._"),
        ] {
            assert_eq!(label(pattern), expected);
        }
    }
}
