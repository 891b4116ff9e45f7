//! The counters and timers of the routes.

use std::time::Duration;

use hyper::Method;
use tribune_http_api::api::metrics::{ENDPOINTS, HttpMetrics, SERVICES};
use tribune_http_endpoints::ROUTES;
use tribune_http_server::Reply;
use tribune_metrics::Registry;

#[test]
fn every_pattern_counted_is_one_of_the_routes() {
    let counted = ENDPOINTS
        .iter()
        .map(|row| row.0)
        .chain(SERVICES.iter().map(|row| row.0));
    for pattern in counted {
        assert!(
            ROUTES.iter().any(|route| route.pattern == pattern),
            "{pattern}"
        );
    }
}

#[test]
fn a_request_is_timed_and_a_service_that_is_not_there_is_counted() {
    let registry = Registry::new();
    let metrics = HttpMetrics::new(&registry, "node1", ROUTES.iter().map(|route| route.pattern));
    let route = ROUTES
        .iter()
        .position(|r| r.pattern == "/v1/catalog/service/")
        .unwrap();
    let reply = Reply::encoded(bytes::Bytes::from_static(b"[]"));
    metrics.answered(route, &Method::GET, &reply, Duration::from_millis(3));
    metrics.count_service_read(route, "web", &reply);
    let snapshot = registry.snapshot();
    let sample = &snapshot.samples[0];
    assert_eq!((sample.name, sample.total_sum), ("api.http", 3.0));
    assert_eq!(sample.labels[1].1, "v1.catalog.service._");
    let moved: Vec<_> = snapshot
        .counters
        .iter()
        .filter(|c| c.total_sum > 0.0)
        .map(|c| c.name)
        .collect();
    assert_eq!(
        moved,
        [
            "catalog.service.not-found",
            "catalog.service.query",
            "client.api.catalog_service_nodes",
            "client.api.success.catalog_service_nodes",
        ]
    );
}

#[test]
fn an_empty_list_counts_as_not_found_when_it_is_pretty_printed() {
    let registry = Registry::new();
    let metrics = HttpMetrics::new(&registry, "node1", ["/v1/catalog/service/"].into_iter());
    let reply = Reply::encoded(bytes::Bytes::from_static(b"[]\n"));
    metrics.count_service_read(0, "web", &reply);

    let counters = registry.snapshot().counters;
    let not_found = counters
        .iter()
        .find(|counter| counter.name == "catalog.service.not-found");
    assert_eq!(not_found.map(|counter| counter.total_sum), Some(1.0));
}
