//! `/v1/operator/copies` shows and resolves differences between the data that a datacenter has
//! replicated and its source. `/v1/operator/promote/` makes another datacenter the primary. Consul
//! has no such routes.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::json::Layout;
use tribune_api::operator::copies::Settlement;
use tribune_client_agent::promotion;
use tribune_client_agent::promotion::PromotionError;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{
    CallOutcome, CopyCall, CopyOutcome, PromoteOptions, ServerCall,
};
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;

/// The size limit of a request to resolve differences between replicated data and its source
/// datacenter. It is enough for a request that names thousands of differences.
const BODY_BYTES_MAX: usize = 512 << 10;

/// Lists the differences between the data that this datacenter has replicated and its source.
pub async fn differences(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let outcome = api
        .cluster
        .call(server_call(CopyCall::Differences), call.caller)
        .await;
    reply(outcome, api.layout(&call.params))
}

/// Resolves differences between the data that this datacenter has replicated and the original data
/// in the source datacenter. Responds with the differences that were resolved.
pub async fn settle(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let too_large = |_, _| "the body is too large: settle fewer names at once".to_owned();
    let body = call.body.read(BODY_BYTES_MAX, too_large).await?;
    let settlement: Settlement = serde_json::from_slice(&body)
        .map_err(|error| HttpError::bad(format!("Request decode failed: {error}")))?;
    let outcome = api
        .cluster
        .call(server_call(CopyCall::Settle(settlement)), call.caller)
        .await;
    reply(outcome, api.layout(&call.params))
}

fn server_call(call: CopyCall) -> ServerCall {
    ServerCall::Copies(Box::new(call))
}

fn reply(outcome: Result<CallOutcome, ClusterError>, layout: Layout) -> Result<Reply, HttpError> {
    match outcome? {
        CallOutcome::Copies(CopyOutcome::Differences(differences)) => {
            Ok(Reply::json(&differences, layout))
        }
        CallOutcome::Failed(message) => Err(HttpError::bad(message)),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

/// Makes a datacenter the primary. Responds with 409 if the promotion is refused, or does not
/// finish in time.
pub async fn promote(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let is_dry_run = false;
    run_promotion(&api, call, is_dry_run).await
}

/// Reports what would happen if the datacenter in the path were made the primary, without changing
/// anything.
pub async fn try_promotion(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let is_dry_run = true;
    run_promotion(&api, call, is_dry_run).await
}

async fn run_promotion(api: &Api, call: Call, is_dry_run: bool) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let name = call.rest_or("Missing datacenter name")?.to_lowercase();
    let federation = api
        .membership
        .federation
        .as_ref()
        .ok_or(ClusterError::UnknownRequest)?;
    let options = PromoteOptions {
        is_forced: call.params.is_on("force"),
        is_dry_run,
    };
    let report = promotion::promote(federation, &name, options, call.caller)
        .await
        .map_err(|error| promotion_error(&name, error))?;
    if is_dry_run || report.is_done {
        return Ok(Reply::json(&report, api.layout(&call.params)));
    }
    let message = if options.is_forced || report.obstacles.is_empty() {
        format!("{name} has not taken over yet: see the log of its leader")
    } else {
        format!("{}. Nothing was changed", report.obstacles.join("; "))
    };
    Err(HttpError::new(StatusCode::CONFLICT, message))
}

/// Converts the failure to promote the datacenter `name` into an HTTP error.
fn promotion_error(name: &str, error: PromotionError) -> HttpError {
    let PromotionError::Cluster(cause) = error else {
        return HttpError::new(StatusCode::CONFLICT, error.to_string());
    };
    match cause {
        ClusterError::NoPathToDatacenter => {
            HttpError::bad(format!("there is no datacenter {name:?}"))
        }
        ClusterError::NoLeader | ClusterError::LeadershipLost => HttpError::internal(format!(
            "{name} has not answered ({cause}): see `tribune operator datacenters`"
        )),
        _ => cause.into(),
    }
}
