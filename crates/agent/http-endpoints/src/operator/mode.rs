//! `/v1/operator/mode`: whether the cluster serves or is in standby (rejects writes).
//! `/v1/operator/consul-agents`: which of Consul's agents use this server, and which of their calls
//! it cannot answer. Consul has none of these routes.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::operator::mode::{ModeChange, ModeReport};
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_http_server::body::too_large;

/// The limit of a request body, which has the names of a few servers.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Reports whether the cluster is serving normally, or is in a standby mode in which it refuses
/// writes.
pub async fn read(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let no_change = None;
    let outcome = api
        .cluster
        .call(ServerCall::Mode(no_change), call.caller)
        .await?;
    Ok(Reply::json(&report(outcome)?, api.layout(&call.params)))
}

/// Switches the cluster between normal service and the standby modes, in which it refuses writes.
/// The request body names the new mode, and the response reports the result.
pub async fn change(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let body = call.body.read(BODY_BYTES_MAX, too_large).await?;
    let change: ModeChange = serde_json::from_slice(&body)
        .map_err(|error| HttpError::bad(format!("cannot read the change of the mode: {error}")))?;
    let request = if call.params.is_on("force") {
        ServerCall::ForceMode(change)
    } else {
        ServerCall::Mode(Some(change))
    };
    let outcome = api.cluster.call(request, call.caller).await?;
    Ok(Reply::json(&report(outcome)?, api.layout(&call.params)))
}

/// Lists the addresses of the Consul agents that are connected to this server, and that have had at
/// least one call answered.
pub async fn served_agents(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    Ok(Reply::json(
        &api.membership.lan.served.addresses(),
        api.layout(&call.params),
    ))
}

/// Lists the methods that Consul's agents have recently called on this server, and that Tribune
/// lacks.
pub async fn unanswered_methods(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let pool = &api.membership.lan;
    let methods = pool.unanswered.list(&pool.watch().borrow());
    Ok(Reply::json(&methods, api.layout(&call.params)))
}

fn report(outcome: CallOutcome) -> Result<ModeReport, HttpError> {
    match outcome {
        CallOutcome::Mode(report) => Ok(*report),
        CallOutcome::Failed(message) => Err(HttpError::new(StatusCode::CONFLICT, message)),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}
