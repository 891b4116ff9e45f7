//! The mesh of the demonstration: a canary, intentions, and the calls between the samples.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tribune_client::{Client, Config, raw};

use super::instance::Fleet;
use super::sample::{CANARY, STABLE};

/// The share of the calls to `api` that its canary gets.
pub(super) const CANARY_PERCENT: u8 = 10;

/// The configuration entries, each after those that it refers to.
pub(super) fn entries() -> Vec<Value> {
    let protocol = json!({ "protocol": "http" });
    let defaults = json!({ "Kind": "proxy-defaults", "Name": "global", "Config": protocol });
    [defaults].into_iter().chain(canary()).chain(intentions()).collect()
}

fn canary() -> [Value; 3] {
    let subset = |version| json!({ "Filter": format!("Service.Meta.version == {version}") });
    let resolver = json!({
        "Kind": "service-resolver",
        "Name": "api",
        "DefaultSubset": "stable",
        "Subsets": { "stable": subset(STABLE), "canary": subset(CANARY) },
    });
    let splitter = json!({
        "Kind": "service-splitter",
        "Name": "api",
        "Splits": [
            { "ServiceSubset": "stable", "Weight": 100 - CANARY_PERCENT },
            { "ServiceSubset": "canary", "Weight": CANARY_PERCENT },
        ],
    });
    let router = json!({
        "Kind": "service-router",
        "Name": "api",
        "Routes": [{
            "Match": { "HTTP": { "Header": [{ "Name": "x-canary", "Present": true }] } },
            "Destination": { "ServiceSubset": "canary" },
        }],
    });
    [resolver, splitter, router]
}

fn intentions() -> [Value; 3] {
    let permissions = json!([
        { "Action": "deny", "HTTP": { "PathPrefix": "/admin" } },
        { "Action": "allow", "HTTP": { "PathPrefix": "/" } },
    ]);
    let api = json!({ "Name": "api", "Action": "allow" });
    let denied = json!({ "Name": "web", "Action": "deny", "Description": "web must use api" });
    [
        intention_entry("api", json!([{ "Name": "web", "Permissions": permissions }])),
        intention_entry("db", json!([api, denied])),
        intention_entry("flaky", json!([api])),
    ]
}

fn intention_entry(destination: &str, sources: Value) -> Value {
    json!({ "Kind": "service-intentions", "Name": destination, "Sources": sources })
}

/// Sends requests to the load balancer and to every upstream. Some fail on purpose.
pub(super) async fn call_forever(agent: &Client, fleet: &Fleet) {
    let ports = fleet.upstreams().map(|upstream| upstream.port).chain([fleet.balancer_port]);
    let clients = ports.flat_map(|port| Client::new(Config::new(format!("127.0.0.1:{port}"))));
    let clients = Vec::from_iter(clients);
    // Earlier calls would count as errors. If a sidecar does not start, they should.
    let _ = timeout(SIDECAR_START_TIME_MAX, sidecars_started(agent)).await;
    loop {
        sleep(CALL_INTERVAL).await;
        for client in &clients {
            let _ = raw::get(client, "/", "", &[]).await;
        }
    }
}

async fn sidecars_started(agent: &Client) {
    while !agent.health().state("critical").await.is_ok_and(|checks| checks.is_empty()) {
        sleep(START_CHECK_INTERVAL).await;
    }
}

const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// A busy machine needs seconds.
const SIDECAR_START_TIME_MAX: Duration = Duration::from_secs(15);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(50);
