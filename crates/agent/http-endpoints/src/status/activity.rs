//! `/v1/status/activity`: what has recently happened to real requests and background jobs. Consul
//! has no such route.
//!
//! The servers know what fails anywhere, and the traffic of front doors. This agent adds all of its
//! own activities, including those that work. Without servers, it answers with those alone.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_diagnosis::{Audience, Viewer, visible_reports};
use tribune_http_api::outcome_reports::own_reporter;
use tribune_http_api::{Api, Call, HttpError, access, options};
use tribune_http_server::Reply;
use tribune_outcomes::{ActivityList, KnownReport};
use tribune_state::{Caller, Permissions};

use super::problems::audience;

/// How long to wait for a server's reports. Without them, the response is still useful, because it
/// has this agent's own successes and failures.
pub const SERVER_WAIT_MAX: Duration = Duration::from_secs(3);

pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let permissions = access::permissions(&api, &call.caller).await?;
    let service = call.params.find("service");
    let list = gather(&api, &call.caller, &permissions, service, SERVER_WAIT_MAX).await;
    Ok(Reply::json(&list, api.layout(&call.params)))
}

/// Returns the activities that `caller` may see, optionally limited to one `service`. If no server
/// answers within `wait_max`, the list contains only the agent's own activities.
pub async fn gather(
    api: &Api,
    caller: &Caller,
    permissions: &Permissions,
    service: Option<&str>,
    wait_max: Duration,
) -> ActivityList {
    let audience = audience(api);
    let mut list = from_servers(api, audience, caller, wait_max)
        .await
        .unwrap_or_default();
    if !audience.is_remote {
        let own = own_report(api);
        list.reports
            .retain(|known| known.report.reporter != own.report.reporter);
        let viewer = Viewer {
            permissions,
            audience,
        };
        list.reports.extend(visible_reports(&[own], viewer));
    }
    if let Some(service) = service {
        list.keep_service(service);
    }
    list
}

async fn from_servers(
    api: &Api,
    audience: Audience,
    caller: &Caller,
    wait_max: Duration,
) -> Option<ActivityList> {
    let call = api
        .cluster
        .call(ServerCall::Activities(audience), caller.clone());
    match timeout(wait_max, call).await {
        Ok(Ok(CallOutcome::Activities(json))) => ActivityList::from_json(&json).ok(),
        _ => None,
    }
}

fn own_report(api: &Api) -> KnownReport {
    let outcomes = &api.monitoring.outcomes;
    let mut report = outcomes.report(own_reporter(api));
    // A report leaves out most of the activities that work, but this list shows them all.
    report.activities = outcomes.activities();
    KnownReport {
        report: Arc::new(report),
        age_ms: 0,
        is_silent: false,
    }
}
