//! `/v1/status/`: the leader and the voters as this server knows them. These routes answer without
//! a leader, and have no index.

pub mod problems;

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::operator::Connection;
use tribune_cluster::{MemberStatus, Signal, SignalOutcome};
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

/// Consul has no such route.
pub async fn connection(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let server = api
        .cluster
        .current_server()
        .map(|it| it.to_string())
        .unwrap_or_default();
    let leader = api.cluster.status().leader.unwrap_or_default();
    Ok(Reply::json(
        &Connection { server, leader },
        api.layout(&call.params),
    ))
}

/// For readiness probes, which read only the status. A server is ready once the leader counts it as
/// a healthy voter, so that a rolling restart may stop the next one. Consul has no such route.
pub async fn ready(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let why = if api.cluster.status().leader.is_none() {
        "this agent knows no leader"
    } else if api.config.role.server && !is_healthy_voter(&api).await {
        "this server is not a healthy voter"
    } else {
        return Ok(Reply::json(&true, api.layout(&call.params)));
    };
    // Not an `HttpError`: a probe that fails during startup is nothing to log.
    let mut reply = Reply::json(&why, api.layout(&call.params));
    reply.status = StatusCode::SERVICE_UNAVAILABLE;
    Ok(reply)
}

async fn is_healthy_voter(api: &Api) -> bool {
    let outcome = api
        .cluster
        .signal(Signal::Members { is_stale: false }, Caller::Server)
        .await;
    let Ok(SignalOutcome::Members(members)) = outcome else {
        return false;
    };
    let is_own = |it: &&MemberStatus| it.server.name.as_str() == api.config.node.name;
    members
        .iter()
        .filter(is_own)
        .any(|it| it.is_voter && it.stable_ms.is_some())
}
