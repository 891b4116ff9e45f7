//! `/v1/status/problems`: what is wrong in a datacenter. Consul has no such route.
//!
//! A server makes the diagnosis. If none answers, or it is too old, the diagnosis says that.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_diagnosis::{Audience, of_old_servers, of_silent_datacenter, without_servers};
use tribune_http_api::{Api, Call, HttpError, access, options};
use tribune_http_server::Reply;

/// Enough for a link to replace a server that hangs, and for that one to wait for its leader.
const SERVER_WAIT_MAX: Duration = Duration::from_secs(4);
/// The same for a client agent that is connected to none of its servers.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(1);

pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let (layout, audience) = (api.layout(&call.params), audience(&api));
    let request = api.cluster.call(ServerCall::Diagnose(audience), call.caller);
    let outcome = if api.config.role.server && !audience.is_remote {
        Ok(request.await?)
    } else {
        let is_cut_off = !audience.is_remote && api.cluster.current_server().is_none();
        let wait = if is_cut_off { CONNECTION_WAIT_MAX } else { SERVER_WAIT_MAX };
        timeout(wait, request).await.unwrap_or(Err(ClusterError::NoLeader))
    };
    let datacenter = &api.config.node.datacenter;
    let diagnosis = match outcome {
        // A server of a later version may add what this agent does not know.
        Ok(CallOutcome::Diagnosis(json)) => {
            let value = serde_json::from_slice::<Value>(&json);
            let value = value.map_err(|error| HttpError::internal(error.to_string()))?;
            return Ok(Reply::json(&value, layout));
        }
        Ok(_) | Err(ClusterError::UnknownRequest) => of_old_servers(datacenter),
        Err(ClusterError::NoLeader) if audience.is_remote => of_silent_datacenter(datacenter),
        Err(ClusterError::NoLeader) => {
            let cause = api.cluster.why_no_leader().await;
            without_servers(datacenter, cause.as_deref().unwrap_or("no server answers in time"))
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Reply::json(&diagnosis, layout))
}

fn audience(api: &Api) -> Audience {
    let blocks = |paths: &[&str]| paths.iter().any(|it| access::refuse_blocked(api, it).is_err());
    let home = api.membership.federation.as_ref().map(|federation| federation.home());
    Audience {
        is_remote: home.is_some_and(|home| home != api.config.node.datacenter),
        blocks_catalog: blocks(&["/v1/health/service/", "/v1/health/state/", "/v1/catalog/nodes"]),
        blocks_calls: blocks(&["/v1/connect/traffic"]),
        blocks_keys: blocks(&["/v1/kv/"]),
        blocks_operator: blocks(&["/v1/operator/autopilot/state"]),
    }
}
