//! `/v1/status/`: the leader and the voters as this server knows them. These routes answer without
//! a leader, and have no index.

pub mod activity;
pub mod mutes;
pub mod problems;

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::operator::Connection;
use tribune_cluster::{Signal, SignalOutcome};
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_state::Caller;

pub async fn leader(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let leader = api.cluster.status().leader.unwrap_or_default();
    Ok(Reply::json(&leader, api.layout(&call.params)))
}

pub async fn peers(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    Ok(Reply::json(
        &api.cluster.status().peers,
        api.layout(&call.params),
    ))
}

/// Reports which server this agent uses, and which one is the leader. Consul has no such route.
pub async fn connection(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let server = api
        .cluster
        .current_server()
        .map(|server| server.to_string())
        .unwrap_or_default();
    let leader = api.cluster.status().leader.unwrap_or_default();
    Ok(Reply::json(
        &Connection { server, leader },
        api.layout(&call.params),
    ))
}

/// Answers readiness probes, which look only at the HTTP status. A server is ready once the leader
/// counts it as a healthy voter, so that a rolling restart can safely stop the next server. Consul
/// has no such route.
pub async fn ready(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let reason = if api.cluster.status().leader.is_none() {
        "this agent knows no leader"
    } else if api.config.role.server && !is_healthy_voter(&api).await {
        "this server is not a healthy voter"
    } else {
        return Ok(Reply::json(&true, api.layout(&call.params)));
    };
    // Do not return an `HttpError`, which would be logged: failing probes are normal at startup.
    let mut reply = Reply::json(&reason, api.layout(&call.params));
    reply.status = StatusCode::SERVICE_UNAVAILABLE;
    Ok(reply)
}

/// Asks the leader whether this server is a voter and is healthy.
async fn is_healthy_voter(api: &Api) -> bool {
    let outcome = api
        .cluster
        .signal(Signal::Members { is_stale: false }, Caller::Server)
        .await;
    let Ok(SignalOutcome::Members(members)) = outcome else {
        return false;
    };
    // `stable_ms` is how long a member has been healthy, and is `None` for an unhealthy one.
    members
        .iter()
        .filter(|member| member.server.name.as_str() == api.config.node.name)
        .any(|member| member.is_voter && member.stable_ms.is_some())
}
