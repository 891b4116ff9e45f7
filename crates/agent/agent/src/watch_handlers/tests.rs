//! Watches of an agent in memory, with a prober that records requests.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tribune_agent_core::{ProbeOutcome, ProbeRequest, ProbeSpec};
use tribune_fixtures::MemoryCluster;
use tribune_http_api::Api;
use tribune_http_api::api::lifecycle::{Lifecycle, LongWork};
use tribune_http_api::api::parts::{AgentParts, Membership, Monitoring, Security};
use tribune_metrics::Registry;
use tribune_server::Identity;
use tribune_state::catalog::CheckStatus;

use super::*;

fn api() -> Arc<Api> {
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
        Arc::new(MemoryCluster::new()),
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
    let api = api();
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
