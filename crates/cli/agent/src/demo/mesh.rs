//! The mesh of the demonstration: a canary, intentions, and the calls between the samples.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tribune_client::{Client, Config, raw};
use tribune_mesh_model::codec::{Opaque, Percent};
use tribune_mesh_model::entry::{
    Action, Entry, HeaderMatch, HttpMatch, HttpPermission, IntentionSource, Permission,
    ProxyDefaults, RouteDestination, RouteMatch, ServiceIntentions, ServiceResolver, ServiceRoute,
    ServiceRouter, ServiceSplit, ServiceSplitter, Subset,
};
use tribune_mesh_model::kind;
use tribune_ordering::CollectOrdered as _;

use super::instance::Fleet;
use super::sample::{CANARY, STABLE};

/// The share of the calls to `api` that its canary gets.
pub(super) const CANARY_PERCENT: u8 = 10;

/// Returns the configuration entries. An entry comes after those that it refers to, so they can be
/// written in this order.
pub(super) fn entries() -> Vec<Entry> {
    let config = [("protocol".into(), Opaque("http".into()))];
    let defaults = ProxyDefaults {
        name: kind::GLOBAL.into(),
        config: Some(config.into_iter().collect_map()),
        ..ProxyDefaults::default()
    };
    let routing = [
        defaults.into(),
        resolver().into(),
        splitter().into(),
        router().into(),
    ];
    routing
        .into_iter()
        .chain(intentions().map(Entry::from))
        .collect()
}

/// Divides the instances of `api` into the subsets `stable` and `canary`, by their version.
fn resolver() -> ServiceResolver {
    let subset = |version| Subset {
        filter: format!("Service.Meta.version == {version}"),
        ..Subset::default()
    };
    let subsets = [
        ("stable".into(), subset(STABLE)),
        ("canary".into(), subset(CANARY)),
    ];
    ServiceResolver {
        name: "api".into(),
        default_subset: "stable".into(),
        subsets: subsets.into_iter().collect_map(),
        ..ServiceResolver::default()
    }
}

/// Sends `CANARY_PERCENT` of the calls to `api` to its canary.
fn splitter() -> ServiceSplitter {
    let split = |subset: &str, percent: u8| ServiceSplit {
        subset: subset.into(),
        weight: Percent::from_hundredths(100 * u32::from(percent)),
        ..ServiceSplit::default()
    };
    let splits = vec![
        split("stable", 100 - CANARY_PERCENT),
        split("canary", CANARY_PERCENT),
    ];
    ServiceSplitter {
        name: "api".into(),
        splits: splits.into(),
        ..ServiceSplitter::default()
    }
}

/// Sends every call with the header `x-canary` to the canary.
fn router() -> ServiceRouter {
    let header = HeaderMatch {
        name: "x-canary".into(),
        present: true,
        ..HeaderMatch::default()
    };
    let http = HttpMatch {
        headers: vec![header],
        ..HttpMatch::default()
    };
    let canary = RouteDestination {
        subset: "canary".into(),
        ..RouteDestination::default()
    };
    let route = ServiceRoute {
        matcher: Some(RouteMatch { http: Some(http) }),
        destination: Some(canary),
    };
    ServiceRouter {
        name: "api".into(),
        routes: vec![route].into(),
        ..ServiceRouter::default()
    }
}

/// Lets `web` call `api` except under `/admin`, lets `api` call `db` and `flaky`, and denies `web`
/// access to `db`.
fn intentions() -> [ServiceIntentions; 3] {
    let source = |name: &str| IntentionSource {
        name: name.into(),
        ..IntentionSource::default()
    };
    let permission = |action: Action, prefix: &str| Permission {
        action: action.into(),
        http: Some(HttpPermission {
            path_prefix: prefix.into(),
            ..HttpPermission::default()
        }),
        ..Permission::default()
    };
    let permissions = vec![
        permission(Action::Deny, "/admin"),
        permission(Action::Allow, "/"),
    ];
    let web_except_admin = IntentionSource {
        permissions,
        ..source("web")
    };
    let api_allowed = IntentionSource {
        action: Action::Allow.into(),
        ..source("api")
    };
    let web_denied = IntentionSource {
        action: Action::Deny.into(),
        description: "web must use api".into(),
        ..source("web")
    };
    [
        ServiceIntentions::new("api", vec![web_except_admin]),
        ServiceIntentions::new("db", vec![api_allowed.clone(), web_denied]),
        ServiceIntentions::new("flaky", vec![api_allowed]),
    ]
}

/// Sends requests to the load balancer and to every upstream. Some fail on purpose.
pub(super) async fn call_forever(agent: &Client, fleet: &Fleet) {
    let ports = fleet
        .upstreams()
        .map(|upstream| upstream.port)
        .chain([fleet.balancer_port]);
    let clients: Vec<_> = ports
        .filter_map(|port| Client::new(Config::new(format!("127.0.0.1:{port}"))).ok())
        .collect();
    // Wait for the sidecars, because calls before they listen would be counted as errors. After the
    // timeout the calls begin anyway, since those errors are then real.
    let _ = timeout(SIDECAR_START_TIME_MAX, sidecars_started(agent)).await;
    loop {
        sleep(CALL_INTERVAL).await;
        for client in &clients {
            let _ = raw::get(client, "/", "", &[]).await;
        }
    }
}

/// Waits until no check is critical. The check of a sidecar is critical until it listens.
async fn sidecars_started(agent: &Client) {
    loop {
        let critical = agent.health().state("critical").await;
        if critical.is_ok_and(|checks| checks.is_empty()) {
            return;
        }
        sleep(START_CHECK_INTERVAL).await;
    }
}

const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the sidecars, which can take seconds to start on a busy machine.
const SIDECAR_START_TIME_MAX: Duration = Duration::from_secs(15);
const START_CHECK_INTERVAL: Duration = Duration::from_millis(50);
