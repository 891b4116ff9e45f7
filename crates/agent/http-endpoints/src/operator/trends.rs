//! `/v1/operator/trend` and `/v1/health/trend/`: the history of the cluster or of a service over
//! the last hour, as recorded by the server that answers. Consul has no such routes.

use std::sync::Arc;

use hyper::StatusCode;
use tribune_api::messages;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_http_api::meta::mark_filtered;
use tribune_http_api::{Api, Call, HttpError, access, options};
use tribune_http_server::Reply;

const OLD_SERVER: &str = "the server does not record the last hour: upgrade the servers";

pub async fn cluster(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    ask(&api, call, ServerCall::ClusterTrend).await
}

pub async fn service(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = call.name_or(messages::MISSING_SERVICE_NAME)?;
    access::refuse_blocked(&api, &format!("/v1/health/service/{name}"))?;
    ask(&api, call, ServerCall::ServiceTrend(name)).await
}

async fn ask(api: &Api, call: Call, request: ServerCall) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let layout = api.layout(&call.params);
    match api.cluster.call(request, call.caller).await {
        Ok(CallOutcome::ClusterTrend(trend)) => Ok(Reply::json(&trend, layout)),
        Ok(CallOutcome::ServiceTrend { trend, is_filtered }) => {
            Ok(mark_filtered(Reply::json(&trend, layout), is_filtered))
        }
        Ok(_) | Err(ClusterError::UnknownRequest) => {
            Err(HttpError::new(StatusCode::NOT_IMPLEMENTED, OLD_SERVER))
        }
        Err(error) => Err(error.into()),
    }
}
