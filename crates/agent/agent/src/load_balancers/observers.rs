//! Adapts both kinds of load balancer to the `Observer` trait, through which the HTTP API reads
//! their status without depending on the proxy's crates.

use std::net::SocketAddr;

use tribune_api::balancing::BalancedService;
use tribune_http_api::api::balancers::Observer;
use tribune_routes::explain::{Question, QuestionError};
use tribune_routes::report::{Health, RouteMetrics, RoutesQuery, RoutesReport, UrlReport};

/// Observes a load balancer without routes, so it has no routes to list or to explain.
pub(super) struct PlainObserver(pub tribune_balancer::proxy::Observer);

impl Observer for PlainObserver {
    fn status(&self) -> Vec<BalancedService> {
        self.0.status()
    }

    fn listeners(&self) -> Vec<BalancedService> {
        self.0.listener().into_iter().collect()
    }

    fn health(&self) -> Option<(SocketAddr, Health)> {
        None
    }

    fn routes(&self, _: &RoutesQuery) -> Option<RoutesReport> {
        None
    }

    fn explain(&self, _: &Question) -> Option<Result<UrlReport, QuestionError>> {
        None
    }
}

/// Lets the HTTP API read the status and the routes of a front door (a load balancer that takes its
/// routes from settings and from the tags of services).
pub(super) struct FrontDoorObserver(pub tribune_front_door::Observer);

impl Observer for FrontDoorObserver {
    fn status(&self) -> Vec<BalancedService> {
        self.0.status()
    }

    fn listeners(&self) -> Vec<BalancedService> {
        self.0.listeners().collect()
    }

    fn health(&self) -> Option<(SocketAddr, Health)> {
        self.0.health()
    }

    fn route_metrics(&self) -> RouteMetrics {
        self.0.route_metrics()
    }

    fn routes(&self, query: &RoutesQuery) -> Option<RoutesReport> {
        Some(self.0.routes(query))
    }

    fn explain(&self, question: &Question) -> Option<Result<UrlReport, QuestionError>> {
        Some(self.0.explain(question))
    }
}
