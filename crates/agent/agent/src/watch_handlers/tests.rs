//! Watches of an agent in memory, with a prober that records requests.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tribune_agent_core::{ProbeOutcome, ProbeRequest, ProbeSpec};
use tribune_cluster::ClusterError;
use tribune_fixtures::MemoryCluster;
use tribune_http_api::Api;
use tribune_http_api::api::lifecycle::{Lifecycle, LongWork};
use tribune_http_api::api::parts::{AgentParts, Membership, Monitoring, Security};
use tribune_metrics::Registry;
use tribune_reporting::{Cause, TokenUse};
use tribune_server::Identity;
use tribune_state::acl::Denial;
use tribune_state::catalog::CheckStatus;

use super::*;

fn api(cluster: MemoryCluster) -> Arc<Api> {
    let config = tribune_fixtures::config("ports { serf_lan = -1 }");
    let lan = tribune_membership::LanPool::start(&config, &Identity::fresh(None), None)
        .unwrap()
        .into();
    let telemetry = tribune_telemetry::Telemetry::new(Registry::new(), &config.telemetry, "");
    let parts = AgentParts {
        membership: Membership::new(String::new(), lan, Arc::default()),
        security: Security::default(),
        monitoring: Monitoring::new(tribune_log::Log::open(&config.log).unwrap(), telemetry),
        lifecycle: Lifecycle::new(mpsc::channel(1).0),
        long_work: LongWork(tokio::runtime::Handle::current()),
    };
    Api::new(
        tribune_http_endpoints::ROUTES,
        config,
        Arc::new(cluster),
        None,
        parts,
    )
    .into()
}

async fn put(api: &Arc<Api>, value: &'static str) {
    tribune_http_api::answer(
        api,
        "/v1/kv/w",
        Call::in_process(Method::PUT, "", value.into()),
    )
    .await;
}

/// Passes on the requests.
struct Remembers(Mutex<mpsc::UnboundedSender<ProbeRequest>>);

impl Prober for Remembers {
    fn probe(&self, request: ProbeRequest) -> BoxFuture<'static, ProbeOutcome> {
        self.0.lock().unwrap().send(request).unwrap();
        Box::pin(async { ProbeOutcome::new(CheckStatus::Passing, String::new()) })
    }
}

fn watching(block: Value) -> ConfiguredWatch {
    ConfiguredWatch::parse(&block).unwrap()
}

fn called(url: &str) -> ConfiguredWatch {
    watching(json!({
        "type": "key", "key": "w", "handler_type": "http",
        "http_handler_config": {"path": url, "header": {"X-Own": ["1"]}},
    }))
}

async fn notification(
    requests: &mut mpsc::UnboundedReceiver<ProbeRequest>,
) -> (String, Value, String) {
    let limit = Duration::from_secs(20);
    let request = tokio::time::timeout(limit, requests.recv())
        .await
        .unwrap()
        .unwrap();
    let ProbeSpec::Http(http) = request.spec.as_ref() else {
        panic!("not a request")
    };
    assert_eq!(
        (http.method.as_str(), &http.headers["X-Own"][0]),
        ("POST", &"1".to_owned())
    );
    assert_eq!(http.headers["Content-Type"], ["application/json"]);
    let value = serde_json::from_str(&http.body).unwrap();
    (
        http.url.clone(),
        value,
        http.headers["X-Consul-Index"][0].clone(),
    )
}

#[tokio::test]
async fn a_watch_reports_each_change_with_its_index_until_it_is_replaced() {
    let api = api(MemoryCluster::new());
    let handle = Arc::new(ApiHandle::new(api.as_ref().clone()));
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut watches = Watches::new(handle, Arc::new(Remembers(Mutex::new(sender))));
    watches.replace(vec![called("http://a/")]).await;
    assert_eq!(notification(&mut receiver).await.1, Value::Null);
    put(&api, "1").await;
    let (_, value, index) = notification(&mut receiver).await;
    assert_eq!(
        (&value["Value"], &value["Session"]),
        (&json!("MQ=="), &json!(""))
    );
    assert_eq!(value["ModifyIndex"].to_string(), index);
    watches.replace(vec![called("http://b/")]).await;
    let (url, value, _) = notification(&mut receiver).await;
    assert_eq!(
        (url.as_str(), &value["Value"]),
        ("http://b/", &json!("MQ=="))
    );
    watches.replace(Vec::new()).await;
    put(&api, "2").await;
    assert!(receiver.try_recv().is_err());
}

/// Runs `watch` until it is reported as failing, and returns the cause.
async fn reported_cause(cluster: MemoryCluster, watch: ConfiguredWatch) -> Cause {
    let api = api(cluster);
    let handle = Arc::new(ApiHandle::new(api.as_ref().clone()));
    let (sender, _requests) = mpsc::unbounded_channel();
    let mut watches = Watches::new(handle, Arc::new(Remembers(Mutex::new(sender))));
    watches.replace(vec![watch]).await;

    let outcomes = &api.monitoring.outcomes;
    let mut samples = tokio::time::interval(Duration::from_secs(1));
    for _ in 0..10 {
        samples.tick().await;
        outcomes.sample();
        let mut rows = outcomes.activities().into_iter();
        if let Some(row) = rows.find(|row| row.failing.is_some()) {
            assert_eq!(row.activity.part, Part::Watch);
            return row.last_failure.unwrap().failure.cause;
        }
    }
    panic!("nothing was reported");
}

#[tokio::test(start_paused = true)]
async fn a_missing_program_is_reported_after_a_single_run() {
    let watch = watching(json!({"type": "key", "key": "w", "args": ["./no-such-handler"]}));
    assert_eq!(
        reported_cause(MemoryCluster::new(), watch).await,
        Cause::FileMissing
    );
}

#[tokio::test(start_paused = true)]
async fn a_refused_token_is_reported() {
    let mut cluster = MemoryCluster::new();
    cluster.refusal = |_| Some(ClusterError::Denied(Denial::UnknownToken));
    let token = TokenUse::Watch;
    assert_eq!(
        reported_cause(cluster, called("http://a/")).await,
        Cause::TokenNotFound { token }
    );
}
