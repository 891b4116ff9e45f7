//! What proxies get from their agent, and what they report to it. Consul has no such routes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use hyper::header::HeaderValue;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tribune_agent_core::Request;
use tribune_api::agent::AgentService;
use tribune_api::json::recode;
use tribune_base::task::{Task, boxed};
use tribune_cluster::Signal;
use tribune_http_api::mesh::follow;
use tribune_http_api::mesh::follow::Proxy;
use tribune_http_api::{Api, Call, HttpError, access, lookup, mesh};
use tribune_http_server::Reply;
use tribune_mesh::plan::{self, HEARTBEAT_INTERVAL, Report, Update};
use tribune_mesh::{EntryTables, Fields};
use tribune_state::acl::Resource;
use tribune_state::config_entry::EntryQuery;
use tribune_state::{Caller, Rights, query};

use super::body;

const TYPE_LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");
/// A registration is shown without its defaults if no server answers in this time.
const DEFAULTS_WAIT_MAX: Duration = Duration::from_secs(2);

/// One update in each line. The parameter `id` names the proxy, or `service` describes it.
/// `format` is the newest one of plans that the proxy knows.
pub async fn updates(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    access::refuse_blocked(&api, "/v1/agent/connect/ca/leaf/")?;
    let proxy = match call.params.find("service").map(str::parse::<serde_json::Value>) {
        None => Proxy::Registered(call.params.get("id").to_owned()),
        Some(Ok(service)) if service.text("Kind") == "connect-proxy" => Proxy::Described(service),
        Some(_) => return Err(HttpError::bad("the parameter service is not a sidecar in JSON")),
    };
    let format = call.params.get("format").parse().unwrap_or(1);
    let updates = follow::start(api, call.caller, proxy).await?;
    let lines = stream::unfold(updates, move |mut updates| async move {
        let line = match timeout(HEARTBEAT_INTERVAL, updates.recv()).await {
            Ok(Some(Update::Plan(mut plan))) => {
                plan.adapt_to(format);
                Update::Plan(plan).to_line()
            }
            Ok(update) => update?.to_line(),
            Err(_) => "\n".to_owned(),
        };
        Some((Bytes::from(line), updates))
    });
    Ok(Reply::streaming(TYPE_LINES, lines))
}

pub async fn xds_clients(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    Ok(Reply::json(&api.monitoring.xds.status(), api.layout(&call.params)))
}

pub async fn report(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let report = Report::deserialize(&body(&mut call, "Request decode failed").await?);
    accept(api, call.caller, report.map_err(|why| HttpError::bad(why.to_string()))?).await?;
    Ok(Reply::done())
}

/// Passes the report of a proxy on.
///
/// # Errors
/// If the caller may not speak for its services, or there is no leader.
pub fn accept(api: Arc<Api>, caller: Caller, report: Report) -> Task<Result<(), HttpError>> {
    boxed(async move {
        match (report, &api.local) {
            (Report::Listening(id), Some(local)) => {
                local
                    .request_with(
                        Request::ProbeNow(id.into()),
                        access::rights(&api, &caller).await?,
                    )
                    .await?;
            }
            (Report::Calls(service, sources), _) => {
                drop(api.cluster.signal(Signal::ReportTraffic(service, sources), caller).await?)
            }
            (Report::Listening(_), None) => {}
        }
        Ok(())
    })
}

/// Merges the central defaults into a proxy's registration. The task ends when they may change.
pub(crate) async fn add_defaults(
    api: &Api,
    caller: &Caller,
    rights: &Rights,
    service: &mut AgentService,
) -> Task {
    if service.kind.is_empty() || !api.config.security.has_central_service_config {
        return boxed(std::future::pending());
    }
    let proxy = json!(service.proxy);
    let mut chains = plan::related_services(&proxy);
    chains.retain(|name| rights.allows(Resource::Service.read(name)));
    let typed = query::entries(EntryQuery::Related { chains, destinations: Vec::new() });
    let Ok(Ok(rows)) = timeout(DEFAULTS_WAIT_MAX, lookup::ask(api, caller, typed.clone())).await
    else {
        return boxed(sleep(DEFAULTS_WAIT_MAX));
    };
    if !rows.is_empty() {
        service.proxy = recode(&plan::with_defaults(&proxy, &EntryTables::of(&rows)));
    }
    mesh::change(api, caller, typed.query, rows.shared())
}
