//! Which requests of HTTP clients count as failures.

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;
use hyper::header::HeaderValue;
use tribune_cluster::ClusterError;
use tribune_http_api::error::make_safe;
use tribune_http_api::{Api, Call, HttpError, answer};
use tribune_http_server::Reply;
use tribune_state::acl::Denial;

use crate::memory::{Agent, MemoryCluster, api, api_of, ask, config};

const SECRET: &str = "5c1d9e1e-6f0a-4b58-9c53-2f6f1b0e7a11";

/// Sends a request as if it had arrived on a connection, and returns its status.
async fn from_client(api: &Arc<Api>, request: &str, header: Option<&'static str>) -> u16 {
    let (method, target) = request.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let method: Method = method.parse().unwrap();
    let mut call = Call::in_process(method, query, Bytes::new());
    call.caller = SECRET.into();
    if let Some(name) = header {
        call.headers.insert(name, HeaderValue::from_static("1"));
    }
    call.transfer.request_begins();
    answer(api, path, call).await.status.as_u16()
}

/// Describes each activity that has failed, as `PART NAME CAUSE: ERROR`.
fn failures(api: &Api) -> Vec<String> {
    let outcomes = &api.monitoring.outcomes;
    outcomes.sample();
    let describe = |row: tribune_outcomes::ActivityReport| {
        let failure = row.last_failure?.failure;
        let (part, name) = (row.activity.part, row.activity.name);
        Some(format!(
            "{part:?} {name} {:?}: {}",
            failure.cause, failure.error
        ))
    };
    outcomes
        .activities()
        .into_iter()
        .filter_map(describe)
        .collect()
}

fn api_that_refuses(refusal: fn(&tribune_state::Query) -> Option<ClusterError>) -> Arc<Api> {
    let mut cluster = MemoryCluster::new();
    cluster.refusal = refusal;
    api_of(config("acl { enabled = true }"), Arc::new(cluster))
}

#[tokio::test]
async fn a_server_error_is_a_failure_of_its_group_of_routes() {
    let api = api_that_refuses(|_| Some(ClusterError::NoLeader));
    assert_eq!(from_client(&api, "GET /v1/kv/a", None).await, 500);
    assert_eq!(from_client(&api, "PUT /v1/kv/a", None).await, 200);
    let failures = failures(&api);
    let expected = "HttpApi /v1/kv reads NoLeader: a read of /v1/kv/ from 127.0.0.1 got status 500";
    assert!(
        matches!(&failures[..], [only] if only.starts_with(expected)),
        "{failures:?}"
    );
}

#[tokio::test]
async fn the_mistakes_of_a_client_are_no_failures() {
    let api = api("");
    for (request, status) in [
        ("GET /v1/kv/nosuch", 404),
        ("GET /v1/kv/a?index=x", 400),
        ("GET /v1/catalog/nodes?filter=((", 500),
        ("PUT /v1/kv/a?cas=abc", 500),
        ("PUT /v1/kv/a?acquire=nosuch", 500),
        ("GET /v1/kv/a?dc=typo", 500),
        ("GET /v1/catalog/nodes?dc=typo", 500),
        ("GET /v1/config/nosuch", 500),
        ("PUT /v1/agent/force-leave/nosuch", 500),
        ("GET /v1/peerings", 501),
        ("GET /v1/acl/policies", 401),
    ] {
        assert_eq!(from_client(&api, request, None).await, status, "{request}");
    }
    assert_eq!(failures(&api), [""; 0]);
}

#[tokio::test]
async fn an_empty_list_counts_only_if_a_program_has_asked_for_the_whole_service() {
    let api = api("");
    for (request, header) in [
        ("GET /v1/health/service/web?tag=blue", None),
        ("GET /v1/health/service/web?index=1&wait=1ms", None),
        ("GET /v1/health/connect/web", None),
        ("GET /v1/health/service/web", Some("x-tribune-interactive")),
    ] {
        assert_eq!(from_client(&api, request, header).await, 200, "{request}");
    }
    assert_eq!(failures(&api), [""; 0]);

    from_client(&api, "GET /v1/health/service/web?passing", None).await;
    from_client(&api, "GET /v1/catalog/service/db", None).await;
    let expected =
        "ApiLookups  NoInstance: a request from 127.0.0.1 got an empty list of instances";
    assert_eq!(failures(&api), [expected; 2]);
}

#[tokio::test]
async fn a_status_that_describes_health_is_no_failure() {
    let agent = Agent::start().await;
    let service = r#"{"Name":"web","Check":{"TTL":"10s"}}"#;
    ask(&agent.api, "PUT /v1/agent/service/register", service).await;
    let request = "GET /v1/agent/health/service/name/web";
    assert_eq!(from_client(&agent.api, request, None).await, 503);
    assert_eq!(failures(&agent.api), [""; 0]);
    agent.stop().await;
}

#[tokio::test]
async fn a_refusal_counts_unless_it_answers_a_person_or_a_question_about_the_token() {
    let api = api_that_refuses(|_| Some(ClusterError::Denied(Denial::UnknownToken)));
    let interactive = Some("x-tribune-interactive");
    assert_eq!(from_client(&api, "GET /v1/kv/a", interactive).await, 403);
    assert_eq!(from_client(&api, "GET /v1/acl/token/self", None).await, 403);
    // The agent's own parts, such as its load balancers, report for themselves.
    assert_eq!(ask(&api, "GET /v1/kv/a", "").await.0, 403);
    assert_eq!(failures(&api), [""; 0]);

    assert_eq!(from_client(&api, "GET /v1/kv/a", None).await, 403);
    let expected = "ApiAccess /v1/kv TokenNotFound { token: Request }: \
                    a read of /v1/kv/ from 127.0.0.1 got status 403: ACL not found";
    assert_eq!(failures(&api), [expected]);
}

#[tokio::test]
async fn the_refused_reports_of_a_balancer_are_counted_apart_from_other_refusals() {
    let api = api(r#"http_config { allow_write_http_from = ["10.0.0.0/8"] }"#);
    for route in ["report", "answer/1"] {
        let request = format!("PUT /v1/agent/load-balancers/{route}");
        assert_eq!(from_client(&api, &request, None).await, 403);
    }
    let refusals = failures(&api);
    assert_eq!(refusals.len(), 1);
    assert!(refusals[0].starts_with("ApiAccess load balancer reports "));

    assert_eq!(from_client(&api, "PUT /v1/kv/a", None).await, 403);
    assert_eq!(failures(&api).len(), 2);
}

#[test]
fn a_failure_never_quotes_the_token() {
    let mut reply = Reply::from(HttpError::internal(format!("cannot read {SECRET}")));
    make_safe(&mut reply, SECRET);
    assert_eq!(reply.failure.unwrap().error, "cannot read hidden");
}
