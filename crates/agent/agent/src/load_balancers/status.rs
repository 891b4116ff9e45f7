//! The status page of `tribune lb`.

use hyper::header::HeaderValue;
use hyper::{StatusCode, Uri};
use tokio::net::TcpListener;
use tribune_api::json::Layout;
use tribune_config::runtime::TelemetryConfig;
pub use tribune_http_api::api::balancers::Observers;
use tribune_http_api::{HttpError, serve_ui};
use tribune_http_server::params::Params;
use tribune_http_server::reply::TYPE_HTML;
use tribune_http_server::{Reply, pages};
use tribune_metrics::Registry;
use tribune_routes::report::{ROUTES_PATH, URL_PATH};
use tribune_telemetry::Telemetry;

/// Serves the status of the load balancers of a process without an agent: a page at `/`, JSON at
/// `/json`, and Prometheus metrics at `/metrics`. It also serves two endpoints of the agent's API:
/// `ROUTES_PATH` lists the routes, and `URL_PATH` explains how a URL is routed.
pub async fn serve(listener: TcpListener, observers: Observers, config: &TelemetryConfig) {
    let registry = Registry::new();
    observers.register(&registry);
    let hostname = "";
    let telemetry = Telemetry::new(registry, config, hostname);
    let handler = move |url: &Uri| respond(url, &observers, &telemetry);
    let never_stop = std::future::pending();
    pages::serve(listener, handler, never_stop).await
}

fn respond(url: &Uri, observers: &Observers, telemetry: &Telemetry) -> Reply {
    let params = Params::parse(url.query().unwrap_or_default());
    match url.path() {
        "/" => ok_reply(TYPE_HTML, serve_ui::balancers_page(observers)),
        "/json" => Reply::json(&observers.status(), Layout::Compact),
        "/metrics" => match telemetry.prometheus() {
            Some(metrics) => ok_reply(TYPE_METRICS, metrics),
            None => Reply::text(StatusCode::NOT_FOUND, METRICS_DISABLED),
        },
        ROUTES_PATH => match observers.routes(&params) {
            Ok(reports) => Reply::json(&reports, Layout::Compact),
            Err(error) => error_reply(error),
        },
        URL_PATH => match observers.explain(&params) {
            Ok(reports) => Reply::json(&reports, Layout::Compact),
            Err(error) => error_reply(error),
        },
        _ => Reply::text(StatusCode::NOT_FOUND, NOT_FOUND),
    }
}

fn ok_reply(content_type: HeaderValue, body: String) -> Reply {
    Reply::bytes(StatusCode::OK, content_type, body.into())
}

fn error_reply(error: HttpError) -> Reply {
    Reply::text(error.status, error.text)
}

const TYPE_METRICS: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4");
const METRICS_DISABLED: &str = "not found: Prometheus metrics are disabled\n";
const NOT_FOUND: &str = "not found: the status is at /, /json and /metrics\n";
