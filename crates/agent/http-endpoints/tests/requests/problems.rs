//! The diagnosis of `/v1/status/problems` when the servers cannot give their own.

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;
use serde_json::json;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::CallOutcome;
use tribune_config::RuntimeConfig;
use tribune_diagnosis::report::{Diagnosis, ProblemKind, UncheckedReason};
use tribune_http_api::{Call, answer};
use tribune_state::Caller;
use tribune_state::acl::Denial;

use super::memory::{DEFAULT_CONFIG, api, api_of, ask};
use super::scripted::ScriptedCluster;

/// The response of a client agent whose call to a server fails.
async fn ask_client_agent(error: ClusterError) -> (u16, String) {
    let mut config = RuntimeConfig::clone(&DEFAULT_CONFIG);
    config.role.server = false;
    let cluster = ScriptedCluster {
        on_call: Box::new(move |_| Err(error.clone())),
        ..ScriptedCluster::default()
    };
    ask(
        &api_of(Arc::new(config), Arc::new(cluster)),
        "GET /v1/status/problems",
        "",
    )
    .await
}

#[tokio::test]
async fn a_connection_that_breaks_during_the_call_is_a_diagnosis() {
    let (_, text) = ask_client_agent(ClusterError::LeadershipLost).await;
    let diagnosis: Diagnosis = serde_json::from_slice(text.as_bytes()).unwrap();
    assert_eq!(diagnosis.problems[0].kind, ProblemKind::NoServers);
    let refusal = ask_client_agent(ClusterError::Overloaded).await;
    assert_eq!(refusal, (429, ClusterError::Overloaded.to_string()));
}

/// The cluster in memory knows no calls, like a server of an earlier release.
#[tokio::test]
async fn with_an_old_server_the_failing_services_and_nodes_are_still_listed() {
    let api = api("");
    for (node, service, check) in [
        ("n1", "web", json!({ "CheckID": "a", "ServiceID": "web" })),
        (
            "n1",
            "web-sidecar-proxy",
            json!({ "CheckID": "b", "ServiceID": "web-sidecar-proxy" }),
        ),
        (
            "n1",
            "api",
            json!({ "CheckID": "c", "ServiceID": "api", "Status": "warning" }),
        ),
        (
            "n1",
            "api-sidecar-proxy",
            json!({ "CheckID": "d", "ServiceID": "api-sidecar-proxy" }),
        ),
        ("n2", "db", json!({ "CheckID": "serfHealth" })),
    ] {
        let service = json!({ "Service": service });
        let body = json!({ "Node": node, "Address": "::1", "Service": service, "Check": check });
        assert_eq!(
            ask(&api, "PUT /v1/catalog/register", &body.to_string())
                .await
                .0,
            200
        );
    }
    let (_, text) = ask(&api, "GET /v1/status/problems", "").await;
    let diagnosis: Diagnosis = serde_json::from_slice(text.as_bytes()).unwrap();
    let ids: Vec<_> = diagnosis
        .problems
        .iter()
        .map(|problem| problem.id.as_str())
        .collect();
    let critical = [
        "node-lost/n2",
        "service-failing/api-sidecar-proxy",
        "service-failing/web",
    ];
    assert_eq!(ids, [&critical[..], &["service-failing/api"]].concat());
    assert_eq!(diagnosis.problems[0].unavailable.names, ["db"]);
    assert_eq!(diagnosis.unchecked[0].reason, UncheckedReason::OldServers);
}

#[tokio::test]
async fn before_the_first_election_no_permission_is_blamed() {
    const FOR_ANONYMOUS: &str = r#"{"Datacenter": "dc1", "Status": "unknown", "Total": 0,
        "Problems": [], "Omitted": [],
        "Unchecked": [{"Areas": [], "Reason": "permission", "Summary": ""}]}"#;
    let mut cluster = ScriptedCluster {
        on_call: Box::new(|caller| {
            if caller.is_anonymous() {
                Ok(CallOutcome::Diagnosis(FOR_ANONYMOUS.into()))
            } else {
                Err(ClusterError::Denied(Denial::NotBootstrapped))
            }
        }),
        ..ScriptedCluster::default()
    };
    cluster.inner.has_leader = false;
    let api = api_of(DEFAULT_CONFIG.clone(), Arc::new(cluster));
    let mut call = Call::in_process(Method::GET, "", Bytes::new());
    call.caller = Caller::from("token");
    let reply = answer(&api, "/v1/status/problems", call).await;
    let Diagnosis { unchecked, .. } = serde_json::from_slice(&reply.body).unwrap();
    let summaries: Vec<&str> = unchecked.iter().map(|gap| gap.summary.as_str()).collect();
    assert_eq!(summaries, ["everything: there is no leader"]);
}
